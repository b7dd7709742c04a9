package survival_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestRexecdKilledInCalls kills rexecd in system calls that have taken effect, so that it never learns their results.
// Each command must run once, with exactly its input, output and signals.
func TestRexecdKilledInCalls(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "crashpoints.py", "commandcrashes.py", "sysv.py")
	runCrashes(t, c, "commandcrashes.py", "commandcrashes.py driver", "'"+os.Getenv("SSI_TEST_CASES")+"'")
}

// TestSocketNamesSurviveRexecd kills rexecd on either node while a job with node-local socket names migrates. Wherever
// the job runs afterwards, its clients must find it there.
func TestSocketNamesSurviveRexecd(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "crashpoints.py", "localsockets.py")
	c.Script(1, `cd /srv; mkfifo -m 666 dialog
setsid -f /usr/bin/python3 localsockets.py serve </dev/null >/dev/null 2>&1; cat dialog >pid`)
	runCrashes(t, c, "crashpoints.py", "localsockets.py crash", "")
}

// TestJobSocketsSurviveRexecd does the same for datagram sockets, bound sockets and pending connections. Nothing that
// waits in them may be lost or repeated.
func TestJobSocketsSurviveRexecd(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "crashpoints.py", "jobunix.py")
	c.Script(1, `cd /srv; mkfifo -m 666 dialog
setsid -f /usr/bin/python3 jobunix.py /run/sockets </dev/null >/dev/null 2>&1; cat dialog >pid`)
	runCrashes(t, c, "crashpoints.py", "jobunix.py crash", "")
}

// TestFifoSurvivesDaemons kills rexecd or iod while the reader of a FIFO migrates. Each line that a writer has written
// meanwhile must arrive once.
func TestFifoSurvivesDaemons(t *testing.T) {
	t.Parallel()
	runCrashes(t, startCFSWith(t, "crashpoints.py", "fifocrashes.py"), "crashpoints.py", "fifocrashes.py crash", "")
}

// TestJobSurvivesDaemons kills rexecd or iod while a job with the state of jobstate.py leaves its home, migrates again
// and returns. The job must keep all of it.
func TestJobSurvivesDaemons(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startCFSWith(t, "crashpoints.py", "jobcrashes.py", "jobstate.py")
	c.Script(2, "cd /srv; mkfifo dialog; setsid -f /usr/bin/python3 jobstate.py </dev/null >log 2>&1; cat dialog >pid")
	runCrashes(t, c, "crashpoints.py", "jobcrashes.py", "")
}

// startCFSWith starts three nodes with a root on CFS, and installs files in /srv.
func startCFSWith(t *testing.T, files ...string) *harness.Cluster {
	c := harness.StartCFS(t, 3)
	for _, n := range harness.FirstNodes(3) {
		c.WaitOutput(n, "findmnt -no FSTYPE /", api.KindCFS)
	}
	c.Install(files...)
	return c
}

// runCrashes starts a killer on each of three nodes, and runs a driver with a seed, a number of random crashes and
// further arguments. Both are Python programs in /srv.
func runCrashes(t *testing.T, c *harness.Cluster, killer, driver, arguments string) {
	const python = "/usr/bin/python3 -B"
	seed := cmp.Or(os.Getenv("SSI_TEST_SEED"), fmt.Sprint(rand.Uint32()))
	rounds := cmp.Or(os.Getenv("SSI_TEST_CRASHES"), fmt.Sprint(harness.Rounds(0, 30)))
	t.Logf("SSI_TEST_SEED=%s", seed)
	for _, n := range harness.FirstNodes(3) {
		c.Script(n, "cp /srv/*.py /run") // the console does not see a root on CFS
		c.Must(n, "sh", "-c", fmt.Sprintf("setsid -f %s /run/%s killer %d </dev/null >/dev/null 2>&1",
			python, killer, n))
		c.WaitConsoleOutput(n, "ss -Htln", ":7301")
	}
	c.StartJob(1, "job", fmt.Sprintf("%s /srv/%s %s %s %s", python, driver, seed, rounds, arguments))
	var out string
	defer func() { t.Log(out) }()
	for !strings.Contains(out, "\nstatus ") {
		out = c.Must(1, "sh", "-c",
			fmt.Sprintf("while [ $(wc -c </run/job) -le %d ]; do sleep 0.5; done; cat /run/job", len(out)))
	}
	if !regexp.MustCompile(`survived [1-9]\d* crashes\nstatus 0`).MatchString(out) {
		t.Error("a process did not survive")
	}
}

// TestRexecdRestartsSlowly: a descendant keeps its output while the home node has no rexecd for longer than its own
// node takes to ask whether the reader still exists.
func TestRexecdRestartsSlowly(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.StartJob(1, "job", `[ "$(onnode 2 sh -c '(sleep 9010; echo late) 2>&- &'; touch /run/exited)" = late ]`)
	c.WaitOutput(1, "ls /run", "exited")
	c.WaitProcesses(2, "sleep 9010", 1)
	// The successor cannot connect while the node daemon's socket has another name.
	c.Must(1, "sh", "-c", `mv $0 $0.away; kill -9 $(pgrep -P 1 -xf 'ssi rexecd'); sleep 5; mv $0.away $0`,
		api.Socket)
	c.Must(2, "pkill", "-xf", "sleep 9010")
	c.WaitJob(1, "job")
}
