package ipc_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestNames checks which nodes are asked about IPC names, and that names outlast the node that has their index.
func TestNames(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py", "names.py")
	c.Subtest("nodes asked", namesAskOneNode)
	c.Subtest("names of services", namesOfServices)
	c.Subtest("credentials", sysvChangedCredentials)
	c.Subtest("the index is lost", namesOutlastIndex)
}

// without runs a script on node 2 while iod is stopped on some nodes, and reports whether it has needed none of them.
func without(c *harness.Cluster, script string, nodes ...id.Node) bool {
	for _, n := range nodes {
		defer c.StopDaemon(n, "iod")()
	}
	if got := c.RunLogin(2, "", "sh", "-c", "timeout -s KILL 5 "+script); got.Status != 0 {
		c.T.Logf("%s: %+v", script, got)
		return false
	}
	return true
}

// Node 1 has the index, so node 2 needs no other node. PID 1 leaves a stopped daemon alone for longer than this takes.
func namesAskOneNode(c *harness.Cluster) {
	const names = "/usr/bin/python3 -BS /srv/names.py "
	// A node is asked until it has answered once after reporting its names to the index.
	testkit.Eventually(c.T, "operations that do not ask node 3", func() bool {
		c.Script(2, names+"cycle")
		return without(c, names+"cycle", 3)
	})
	if !without(c, names+"private", 1, 3) {
		c.T.Error("IPC_PRIVATE asks another node")
	}
}

// Other nodes find what is created behind the back of iod.
func namesOfServices(c *harness.Cluster) {
	const names = "/usr/bin/python3 -BS /srv/names.py "
	resume := c.StopDaemon(3, "iod")
	if got := c.RunConsole(3, "", "sh", "-c", names+"queue"); got.Status != 0 {
		c.T.Fatalf("%+v", got)
	}
	c.StartJob(2, "client", "echo begins; "+names+"client")
	c.WaitOutput(2, "cat /run/client", "begins")
	resume()
	c.ExpectEqual("the client of a service", c.WaitJob(2, "client"), "begins\nEEXIST")

	c.Script(3, "echo text >/dev/shm/before; localview mv /dev/shm/before /dev/shm/after")
	c.WaitOutput(2, "cat /dev/shm/after", "text")
}

func namesOutlastIndex(c *harness.Cluster) {
	const names = "/usr/bin/python3 -BS /srv/names.py "
	c.Script(3, names+"create; echo linked >/dev/shm/file")
	c.Script(2, "ln /dev/shm/file /dev/shm/link; rm /dev/shm/file")
	check := func(after string, n id.Node) {
		c.ExpectEqual(fmt.Sprint("after ", after), strings.Join(strings.Fields(c.Script(n, names+"taken; cat /dev/shm/link")), " "),
			"EEXIST EEXIST EEXIST EEXIST linked")
	}
	check("their creation", 1)
	c.KillDaemon(3, "iod")
	check("a restart of their home", 2)
	c.KillDaemon(1, "iod")
	check("a restart of the index", 2)
	testkit.Must(c.T, c.Crash(c.Context(), 1))
	c.WaitState(2, 1, api.Down)
	check("the death of the index node", 2)
	testkit.Must(c.T, c.StartNode(c.Context(), 1))
	c.WaitSettled(3)
	check("its return", 2)
}
