package ipc_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestIPCTimesPages prints what shared memory costs, on one node and between two.
func TestIPCTimesPages(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c := startSharing(t, 2)
	plain := filepath.Join(t.TempDir(), "shared")
	testkit.Must(t, exec.Command("gcc", "-O2", "-pthread", "-w", "testdata/shared.c", "-o", plain).Run())
	for _, m := range []struct{ what, budget, script string }{
		{"a page that is elsewhere, µs", "100", `i=$($S make 16777216); on 1 attach fill 1; on 2 attach time-pages`},
		{"a page written in turn, µs", "200", `i=$($S make 8192)
{ $S $i attach time-turns 0 1000 <$D/in | on 2 attach time-turns 1 1000 >$D/in; } 2>&1`},
		{"sem_post until sem_wait returns, µs", "-", `i=$($S make 8192); on 1 attach init 1
a 1 attach time-sems 0 1000; on 2 attach time-sems 1 1000; all`},
		{"reading in order, MB/s", "-", `i=$($S make 134217728); on 1 attach fill 1; on 2 attach time-stream`},
		{"shmat and shmdt elsewhere, µs", "-", `i=$($S make 8192); on 2 time-attach 100`},
		{"shmat and shmdt at home, µs", "-", `i=$($S make 8192); on 1 time-attach 1000`},
	} {
		linux, err := exec.Command("unshare", "--ipc", "sh", "-ec",
			harness.SharedPrelude+`S=$0; on() { shift; $S $i "$@"; }; `+m.script+"; rm -r $D", plain).CombinedOutput()
		if err != nil {
			t.Fatalf("on plain Linux: %v\n%s", err, linux)
		}
		t.Logf("%-38s %8s   plain Linux %8s   budget %s", m.what, c.Script(1, harness.SharedPrelude+m.script+"; ipcrm -m $i"),
			strings.TrimSpace(string(linux)), m.budget)
	}
}
