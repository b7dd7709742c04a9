package survival_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/test/harness"
)

// withoutRexecd calls f while node n has no rexecd. The successor cannot connect while the node daemon's socket has
// another name.
func withoutRexecd(c *harness.Cluster, n id.Node, f func()) {
	c.Must(n, "sh", "-c", `P=$(pgrep -P 1 -xf 'ssi rexecd'); mv $0 $0.away; kill -9 $P
		while kill -0 $P; do sleep 0.01; done`, api.Socket)
	defer c.Must(n, "mv", api.Socket+".away", api.Socket)
	f()
}

// TestOneTruth checks that a process has ended when its parent sees it killed.
func TestOneTruth(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py", "truth.py")
	const program = "/usr/bin/python3 -Bu /srv/truth.py "
	for _, name := range []string{"slow_command", "slow_child", "unread_output", "starting", "backlog"} {
		c.Subtest(name, func(c *harness.Cluster) { c.ExpectEqual(name, c.Script(1, program+name), "ok") })
	}
	c.Subtest("pidfd without rexecd", func(c *harness.Cluster) {
		c.Must(2, "mkfifo", "/run/kill")
		c.StartJob(1, "parent", program+"kill_on_request")
		c.WaitOutput(1, "cat /run/parent", "moved")
		withoutRexecd(c, 2, func() { c.Must(2, "cat", "/run/kill") })
		c.WaitJob(1, "parent")
		c.WaitProcesses(1, "sleep 9011", 0)
	})
}

// TestStartWithHungRexecd checks that commands wait for the rexecd of their callers' node, and then run once.
func TestStartWithHungRexecd(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py", "truth.py")
	c.ExpectEqual("the callers", c.Script(1, "/usr/bin/python3 -Bu /srv/truth.py long_wait"), "ok")
}

// TestLocalGroupInOutage checks that job control does not wait for other nodes.
func TestLocalGroupInOutage(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	isolate(c, 3)
	c.StartJob(3, "job", `timeout --foreground -s KILL 25 /usr/bin/python3 -c 'import os, subprocess
child = subprocess.Popen(["sleep", "999"], start_new_session=True)
os.killpg(child.pid, 15), print(child.wait())
try: os.killpg(child.pid, 0)
except ProcessLookupError: print("gone")'`)
	c.ExpectEqual("the job", c.WaitJob(3, "job"), "-15\ngone")
}
