package migrate_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestRexecdKilledAnywhere kills rexecd at random system calls of a migration, on the source, the target and the home
// node. The process must continue on one node, with its threads, input, output, sockets and relays. The same is
// checked for the whole life of an onnode command, and for processes with relatives, locks or other special state.
func TestRexecdKilledAnywhere(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	t.Run("streams", func(t *testing.T) {
		t.Parallel()
		runCrashPoints(t, harness.Start(t, 3, harness.WithProfile("wan")), "driver", 2, 50)
	})
	t.Run("scenarios", func(t *testing.T) {
		t.Parallel()
		runCrashPoints(t, harness.StartCFS(t, 3, harness.WithProfile("wan"), harness.LocalTmp), "scenarios", 0, 10)
	})
}

// runCrashPoints runs a mode of crashpoints.py. It makes rounds random crashes for each case, or long in a full run.
func runCrashPoints(t *testing.T, c *harness.Cluster, mode string, rounds, long int) {
	const program = "/usr/bin/python3 -B /run/crashpoints.py"
	seed := cmp.Or(os.Getenv("SSI_TEST_SEED"), fmt.Sprint(rand.Uint32()))
	if allMoves() {
		rounds = long
	}
	t.Logf("SSI_TEST_SEED=%s", seed)
	for _, n := range harness.FirstNodes(3) {
		for _, name := range []string{"crashpoints.py", "crashworker.py"} {
			text, err := os.ReadFile("testdata/" + name)
			testkit.Must(t, err)
			c.RunLogin(n, string(text), "tee", "/run/"+name)
		}
		c.Must(n, "ls", "/usr/bin/python3", "/run/crashpoints.py")
		c.Must(n, "sh", "-c", fmt.Sprintf("setsid -f %s killer %d </dev/null >/dev/null 2>&1", program, n))
		c.WaitConsoleOutput(n, "ss -Htln", ":7301")
	}
	c.StartJob(1, "job", fmt.Sprintf("ONLY=%q %s %s %s %s", os.Getenv("SSI_TEST_SCENARIOS"), program, mode, seed,
		cmp.Or(os.Getenv("SSI_TEST_CRASHES"), fmt.Sprint(rounds))))
	var out string
	for !strings.Contains(out, "\nstatus ") {
		seen := len(out)
		out = c.Must(1, "sh", "-c",
			fmt.Sprintf("while [ $(wc -c </run/job) -le %d ]; do sleep 0.5; done; cat /run/job", seen))
		t.Log(strings.TrimSpace(out[seen:]))
	}
	if !regexp.MustCompile(`survived [1-9]\d* crashes\nstatus 0`).MatchString(out) {
		t.Error("the process did not survive")
	}
}
