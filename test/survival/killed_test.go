package survival_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// killCaller kills the process whose PID is in /run/pid on node 3, and waits until it has exited.
func killCaller(c *harness.Cluster) {
	c.Must(3, "sh", "-c", "kill -9 $(cat /run/pid)")
	c.WaitMatch(3, "grep -s State /proc/$(cat /run/pid)/status || echo reaped", "zombie|reaped")
}

// TestKilledWhileIsolated: a migrated process outlives its isolated home node, so its parent there has to wait.
func TestKilledWhileIsolated(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.StartJob(3, "parent", `trap '' HUP; sleep 9002 & until grep -q sleep /proc/$!/comm; do :; done
		migrate 2 $! >/dev/null; echo $! >/run/pid; echo moved; wait $! 2>/dev/null || echo $?
		onnode 2 localview pgrep -cxf 'sleep 9002' || true`)
	c.WaitOutput(3, "cat /run/parent", "moved")
	isolate(c, 3)
	killCaller(c)
	c.WaitState(1, 3, api.Down)
	c.Script(2, "localview pgrep -xf 'sleep 9002'")
	c.ExpectEqual("while the process runs", c.Must(3, "cat", "/run/parent"), "moved\n")
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitSettled(3)
	c.ExpectEqual("the parent", c.WaitJob(3, "parent"), "moved\n137\n0")
}

// TestKilledWhileStarting: the parent of a killed caller waits as long as its request could still start the command.
func TestKilledWhileStarting(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	for _, signal := range []string{"-CONT", "-KILL"} {
		c.Must(3, "onnode", "2", "true")
		c.Must(2, "pkill", "-STOP", "-P", "1", "-xf", "ssi rexecd")
		c.StartJob(3, "parent", `trap '' HUP; onnode 2 sleep 9003 & echo $! >/run/pid; wait $! 2>/dev/null || echo $?
			onnode 2 localview pgrep -cxf 'sleep 9003' || true`)
		c.WaitMatch(3, `cd /proc/$(cat /run/pid) && readlink exe && ls fd | wc -l && grep TracerPid status`,
			`surrogate.*\n0\nTracerPid:\s+[1-9]`)
		killCaller(c)
		c.Script(3, "onnode 1 true")
		c.ExpectEqual("while the request is queued", c.Must(3, "cat", "/run/parent"), "")
		c.Must(2, "pkill", signal, "-P", "1", "-xf", "ssi rexecd")
		c.ExpectEqual("the parent", c.WaitJob(3, "parent"), "137\n0")
	}
}

// TestRejoinClosesSockets: a node that was declared dead resets the connections and frees the ports that had migrated
// from it.
func TestRejoinClosesSockets(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.StartJob(3, "server", `/usr/bin/python3 -uc 'import os, socket
s = socket.create_server(("", 7001)); print(os.getpid())
peer = s.accept(); print("connected"); s.accept()' 2>&1 | cat`)
	c.WaitMatch(3, "cat /run/server", `^\d+\n$`)
	c.StartJob(3, "client", "bash -c 'cat </dev/tcp/10.85.0.3/7001; echo $?'")
	c.WaitOutput(3, "cat /run/server", "connected")
	c.Script(3, "migrate 2 $(head -n 1 /run/server)")
	isolate(c, 3)
	c.WaitState(1, 3, api.Down)
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.ExpectEqual("client", c.WaitJob(3, "client"), "cat: -: Connection reset by peer\n1")
	c.WaitMatch(3, "ss -Htn state listening state established sport = :7001 | wc -l", "^0")
}
