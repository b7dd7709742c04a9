package test

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
)

// TestMigrateTimes measures for how long a process stands still when it moves.
func TestMigrateTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c, dir := startMoving(t, 2, "nouns.c"), "/srv"
	for _, p := range []struct {
		name, program string
		moves         int
	}{{"cat", "cat", 30}, {"nouns", dir + "/nouns " + dir, 30}, {"python, 100 MB", hasher + "100000000", 30}, {"python, 1 GB", hasher + "1000000000", 3}} {
		var frozen []time.Duration
		for range p.moves {
			got := c.login(1, "", "sh", "-c", talk+fmt.Sprintf("run %s; ask >&2; migrate --json 2 $P; ask >&2; end >&2", p.program))
			var moves []api.Migration
			if json.Unmarshal([]byte(got.stdout), &moves) != nil || len(moves) != 1 || strings.Contains(got.stderr, "status 1") {
				t.Fatalf("%s: %+v", p.name, got)
			}
			frozen = append(frozen, time.Duration(moves[0].Frozen)*time.Microsecond)
		}
		slices.Sort(frozen)
		t.Logf("%s: median %v, longest %v of %d", p.name, frozen[len(frozen)/2], slices.Max(frozen), len(frozen))
	}
}
