package harness

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

const (
	// KeptCallers is the number of callers whose descriptors internal/gate keeps open.
	KeptCallers = 16
	// KeptSockets is an upper bound on the descriptors that connections to all nodes add.
	KeptSockets = 16
)

// A daemon may grow by this much without a leak: descriptors of transient connections and cached callers, and KiB of
// memory that the garbage collector has not yet freed.
const (
	spareFiles  = 3*KeptCallers + KeptSockets
	spareMemory = 24 << 10
)

// Usage is the number of open descriptors, the resident memory in KiB, and the number of threads of a process.
type Usage struct{ Files, Memory, Threads, PID int }

// DaemonUsage returns the resource usage of PID 1 and the other daemons of node n, by name.
// Their PIDs are below every node's range, unlike those of the processes that they are starting.
func (c *Cluster) DaemonUsage(n id.Node) map[string]Usage {
	c.T.Helper()
	out := c.Must(n, "sh", "-c", `for p in 1 $(pgrep -P 1 -x ssi | awk '$1 < 32768'); do
		echo $(tr '\0' ' ' </proc/$p/cmdline | cut -d ' ' -f 2) $(ls /proc/$p/fd | wc -l) \
			$(awk '/^(VmRSS|Threads)/ {print $2}' /proc/$p/status) $p; done`)
	roles := map[string]Usage{}
	for line := range strings.Lines(out) {
		var name string
		var s Usage
		if _, err := fmt.Sscan(line, &name, &s.Files, &s.Memory, &s.Threads, &s.PID); err != nil {
			c.T.Fatalf("node %d: %q: %v", n, line, err)
		}
		roles[name] = s
	}
	for _, name := range []string{"init", "node", "mount", "spawn", "rexecd"} {
		if roles[name].Files == 0 {
			c.T.Fatalf("node %d has no role %s: %s", n, name, out)
		}
	}
	return roles
}

// CheckNoLeaks waits until the named daemons use no more than before, within spareFiles and spareMemory.
func (c *Cluster) CheckNoLeaks(before map[id.Node]map[string]Usage, names ...string) {
	c.T.Helper()
	for _, n := range slices.Sorted(maps.Keys(before)) {
		for _, name := range names {
			was, is := before[n][name], Usage{}
			what := fmt.Sprintf("role %s of node %d is as small as before, %+v", name, n, was)
			testkit.Eventually(c.T, what, func() bool {
				is = c.DaemonUsage(n)[name]
				return is.Files <= was.Files+spareFiles && is.Memory <= was.Memory+spareMemory
			})
			c.T.Logf("node %d, %s: %d files, %d KiB; before: %d, %d",
				n, name, is.Files, is.Memory, was.Files, was.Memory)
		}
	}
}

// NodeDaemon returns the PID, the peak memory in KiB and the descriptor count of the node daemon.
func (c *Cluster) NodeDaemon(n id.Node) (pid string, memory, files int) {
	c.T.Helper()
	out := c.Must(n, "sh", "-c", `p=$(pgrep -P 1 -xf 'ssi node') && echo $p $(awk '/^VmHWM/ {print $2}' /proc/$p/status) $(ls /proc/$p/fd | wc -l)`)
	if _, err := fmt.Sscan(out, &pid, &memory, &files); err != nil {
		c.T.Fatalf("node %d: the daemon: %q: %v", n, out, err)
	}
	return pid, memory, files
}

// daemonParent is a shell word for the PID of the daemons' parent, which is keeper.WorldPID if ssi runs systemd.
const daemonParent = "$(test -L /run/systemd/ssi && echo 299 || echo 1)"

// KillDaemon kills a daemon of node n and waits until it has restarted.
func (c *Cluster) KillDaemon(n id.Node, role string) {
	c.T.Helper()
	// A helper of an earlier daemon has the same parent and command line.
	find := `for p in $(pgrep -P ` + daemonParent + ` -xf "ssi $0"); do
		grep -qsvx ssi-stream /proc/$p/comm && echo $p && exit
		done; exit 1`
	before := strings.TrimSpace(c.Must(n, "sh", "-c", find, role))
	c.Must(n, "kill", "-9", before)
	testkit.Eventually(c.T, "a new "+role, func() bool {
		out, status := c.Try(n, "sh", "-c", find, role)
		return status == 0 && strings.TrimSpace(out) != before
	})
}

// KillNodeDaemon kills the node daemon of node n and waits until its successor is serving.
func (c *Cluster) KillNodeDaemon(n id.Node) {
	c.T.Helper()
	before := strings.TrimSpace(c.Must(n, "pgrep", "-P", "1", "-xf", "ssi node"))
	c.Must(n, "kill", "-9", before)
	c.WaitStatus(n, "a new daemon", func(s *api.ClusterStatus) bool { return s.Serving })
	if after := strings.TrimSpace(c.Must(n, "pgrep", "-P", "1", "-xf", "ssi node")); after == before {
		c.T.Errorf("node %d: the daemon is still process %s", n, after)
	}
}

// StopDaemon sends SIGSTOP to a daemon of node n. Calling resume continues the daemon if it still exists.
func (c *Cluster) StopDaemon(n id.Node, role string) (resume func()) {
	c.T.Helper()
	pid := strings.TrimSpace(c.Must(n, "sh", "-c", `p=$(pgrep -P 1 -xf "ssi $0") && kill -STOP $p && echo $p`, role))
	return func() { _, _, _ = c.Console(c.Context(), n, "kill", "-CONT", pid) }
}
