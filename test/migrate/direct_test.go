package migrate_test

import (
	"strconv"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestDirectStreams: memory bypasses the node daemons, and later migrations reuse the connections of earlier ones.
func TestDirectStreams(t *testing.T) {
	t.Parallel()
	c := startChurning(t)
	bytesRead := func(n id.Node) int {
		out := c.RunConsole(n, "", "sh", "-c", `sed -n 's/^rchar: //p' /proc/$(pgrep -P 1 -xf 'ssi node')/io`).Stdout
		read, err := strconv.Atoi(strings.TrimSpace(out))
		testkit.Must(t, err)
		return read
	}
	migrateThrice := func() {
		c.Expect(nil, harness.DialogPrelude+`for memory in full pre post; do
	run /srv/churn 16; ask; migrate --memory $memory 2 $P >/dev/null; ask; end
done`, `^(ok \d+\nok \d+\nstatus 0\n){3}$`)
	}
	connections := func() int {
		return strings.Count(c.RunConsole(1, "", "sh", "-c", `ss -Htnp | grep "pid=$(pgrep -P 1 -xf 'ssi rexecd'),"`).Stdout, "\n")
	}
	before := map[id.Node]int{1: bytesRead(1), 2: bytesRead(2)}
	migrateThrice()
	migrateThrice()
	for n, was := range before {
		if read := bytesRead(n) - was; read > 8<<20 {
			t.Errorf("the node daemon of node %d has read %d bytes during six migrations of 16 MiB", n, read)
		}
	}
	if n := connections(); n < 2 || n > 4 {
		t.Errorf("rexecd keeps %d connections after six migrations, want one for images and one for pages", n)
	}

	// The idle connections of a dead rexecd do not fail the next migration.
	c.KillDaemon(2, "rexecd")
	migrateThrice()
}
