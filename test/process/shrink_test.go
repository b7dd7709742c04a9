package process_test

import (
	"testing"

	"ssi/test/harness"
)

// leaseSurrogate holds a lease on the surrogate program, which blocks its execution, until it is killed.
const leaseSurrogate = `exec /usr/bin/python3 -uc 'import fcntl, os, signal
signal.signal(signal.SIGIO, signal.SIG_IGN)
fcntl.fcntl(os.open("/run/ssi/idle/ssi-surrogate", os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(os.getpid()); signal.pause()'`

// TestWhileShrinking: a command starts while its caller is still becoming a surrogate, and nothing that happens in
// between is lost.
func TestWhileShrinking(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	c.Expect(nil, "onnode 2 true", "^$") // installs the program
	start := func(c *harness.Cluster, command, process string) (finish func()) {
		c.StartJob(1, "lease", leaseSurrogate)
		c.WaitMatch(1, "cat /run/lease", `^\d+\n$`)
		c.Script(2, ": >/run/runs")
		c.StartJob(1, "parent", `echo input >/run/in; onnode 2 sh -c 'echo run >>/run/runs; `+command+`' </run/in &
			echo $! >/run/pid; wait $! 2>/dev/null || echo $?; onnode 2 cat /run/runs
			onnode 2 localview pgrep -cxf '`+process+`' || true`)
		c.WaitProcesses(2, process, 1)
		c.WaitMatch(1, "localview readlink /proc/$(cat /run/pid)/exe", `/ssi\n`)
		return func() { c.Script(1, "kill $(head -n 1 /run/lease)") }
	}
	const sleep, cat = "sleep 9010", "cat - /dev/null"

	c.Subtest("SIGKILL", func(c *harness.Cluster) {
		finish := start(c, "exec "+sleep, sleep)
		resume := c.StopDaemon(2, "rexecd")
		c.Script(1, "kill -KILL $(cat /run/pid)")
		c.WaitMatch(1, "localview grep -E '^(State|TracerPid)' /proc/$(cat /run/pid)/status", `(?s)zombie.*TracerPid:\s+[1-9]`)
		finish()
		c.ExpectEqual("while the command runs", c.Must(1, "cat", "/run/parent"), "")
		resume()
		c.ExpectEqual("the parent", c.WaitJob(1, "parent"), "137\nrun\n0")
	})
	c.Subtest("SIGSTOP", func(c *harness.Cluster) {
		finish := start(c, "exec "+sleep, sleep)
		c.Script(1, "kill -STOP $(cat /run/pid)")
		finish()
		c.WaitStopped(2, sleep, true)
		c.Script(1, "kill -CONT $(cat /run/pid)")
		c.WaitStopped(2, sleep, false)
		c.Script(1, "kill -TERM $(cat /run/pid)")
		c.ExpectEqual("the parent", c.WaitJob(1, "parent"), "143\nrun\n0")
	})
	c.Subtest("SIGUSR1", func(c *harness.Cluster) {
		finish := start(c, "exec "+sleep, sleep)
		c.Script(1, "kill -USR1 $(cat /run/pid)") // a Go program would discard it
		finish()
		c.ExpectEqual("the parent", c.WaitJob(1, "parent"), "138\nrun\n0")
	})
	for _, daemon := range []string{"rexecd", "node"} {
		c.Subtest(daemon, func(c *harness.Cluster) {
			finish := start(c, cat+"; exit 7", cat)
			c.KillDaemon(1, daemon)
			finish()
			c.ExpectEqual("the parent", c.WaitJob(1, "parent"), "input\n7\nrun\n0")
		})
	}
}

// TestNodeNames: the node daemon resolves the names that onnode accepts.
func TestNodeNames(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	const heavy = "2>&1 | grep -e '^init reflect' -e '^node'"
	c.Expect(nil, "GODEBUG=inittrace=1 onnode NODE2 uname -n "+heavy, "^node2\n$")
	c.Expect(nil, "onnode node1 uname -n; onnode best true", "^node1\n$")
	c.ExpectStatus(nil, "onnode node3 true", 255, "^$", `no node is named "node3"`)
}
