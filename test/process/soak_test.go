package process_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

const (
	// soakOperations is how many rounds of calls TestSoak does in make test; the
	// variable SSI_SOAK of the environment gives another number.
	soakOperations = 500
	// soakKills is how often a daemon of each node is killed. It is small because PID 1 restarts daemons with backoff,
	// and a node leaves the cluster if its daemon is not back within the lease.
	soakKills = 2
)

// left lists the files below /run/ssi on a node.
func left(c *harness.Cluster, n id.Node) []string {
	c.T.Helper()
	return strings.Fields(c.Must(n, "sh", "-c", "find /run/ssi | sort"))
}

// soak does operations on a process of node 2; none fails.
func soak(c *harness.Cluster, program, pid string, operations int) {
	c.T.Helper()
	if got := c.RunLogin(1, "", program, pid, fmt.Sprint(operations)); got.Status != 0 || got.Stdout+got.Stderr != "" {
		c.T.Errorf("status %d, %s%s", got.Status, got.Stderr, got.Stdout[:min(len(got.Stdout), 2000)])
	}
}

// TestSoak: thousands of calls and reads across nodes leak nothing in any daemon or directory, even if daemons are
// killed meanwhile.
func TestSoak(t *testing.T) {
	testkit.Rotate(t)
	operations := soakOperations
	if s := os.Getenv("SSI_SOAK"); s != "" {
		var err error
		if operations, err = strconv.Atoi(s); err != nil || operations < 1 {
			t.Fatalf("SSI_SOAK is %q, want a number of operations", s)
		}
	}
	dir := testkit.Dir(t)
	program := filepath.Join(dir, "soak")
	harness.Compile(t, program, "../testdata/soak/soak.c")
	c := harness.Start(t, 2, harness.WithProfile("lan"), func(o *lab.Options) { o.Share = append(o.Share, dir) })
	pid := strings.TrimSpace(c.RunLogin(2, "", "sh", "-c", "setsid sleep 4730 </dev/null >/dev/null 2>&1 & echo $!").Stdout)
	c.WaitProcesses(2, "sleep 4730", 1) // environ is empty during an exec
	testkit.Eventually(c.T, "node 1 sees it", func() bool { return c.RunLogin(1, "", "test", "-e", "/proc/"+pid).Status == 0 })

	soak(c, program, pid, soakOperations)
	before := map[id.Node]map[string]harness.Usage{1: c.DaemonUsage(1), 2: c.DaemonUsage(2)}
	files := map[id.Node][]string{1: left(c, 1), 2: left(c, 2)}
	soak(c, program, pid, operations)
	c.CheckNoLeaks(before, "init", "node", "mount", "spawn", "rexecd")

	for range soakKills {
		for n := id.Node(1); n <= 2; n++ {
			c.KillNodeDaemon(n)
			soak(c, program, pid, operations/16+1)
			c.KillDaemon(n, "mount")
			soak(c, program, pid, operations/16+1)
		}
	}
	c.CheckNoLeaks(before, "init", "node", "mount", "spawn", "rexecd")
	for n := id.Node(1); n <= 2; n++ {
		testkit.Eventually(c.T, "the files are as before", func() bool { return len(left(c, n)) <= len(files[n]) })
		for _, path := range left(c, n) {
			if !slices.Contains(files[n], path) {
				t.Logf("node %d: new file %s", n, path)
			}
		}
	}
}
