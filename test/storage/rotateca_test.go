package storage_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// TestRotateCA: programs keep running through a rotation, and all daemons can connect afterwards, also those of a node
// that was down.
func TestRotateCA(t *testing.T) {
	testkit.Rotate(t)
	c := startShared(t)
	nodes := []id.Node{1, 2, 3}
	c.StartTally(nodes...)
	c.StartJob(1, "remote", "onnode 2 sh -c 'echo ready; until [ -e /srv/d/rotated ]; do sleep 0.1; done; echo done'")
	c.WaitOutput(1, "cat /run/remote", "ready")
	c.Script(2, "echo shared >/dev/shm/before")
	ca := func(n id.Node) string { return c.Must(n, "cat", "/var/lib/ssi/ca.crt") }
	old, transitions := ca(1), len(c.History(1))

	c.Expect(nil, "cluster rotate-ca", "^The CA is replaced.\n(Node [123] uses the new CA.\n){3}$")
	if ca(1) == old || ca(2) != ca(1) || ca(3) != ca(1) {
		t.Error("the nodes do not have the same new CA")
	}
	c.Script(1, "touch /srv/d/rotated")
	c.ExpectEqual("the remote command", c.WaitJob(1, "remote"), "ready\ndone")
	c.WaitTallyProgress(nodes...)
	for _, role := range []string{"cfs", "iod", "node"} { // the other nodes' daemons get new connections
		c.KillDaemon(3, role)
		c.ExpectEqual("/dev/shm after a restart of "+role, c.Script(3, "cat /dev/shm/before"), "shared")
		c.WaitTallyProgress(nodes...)
	}
	c.FinishTally(nodes...)
	if history := c.History(1); len(history) != transitions {
		t.Errorf("the membership changed: %+v", history[transitions:])
	}

	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	for range 2 {
		c.Expect(nil, "cluster rotate-ca", "Node 3 is down, and switches when it returns")
	}
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitState(1, 3, api.Up)
	c.WaitOutput(3, "ls /srv/d", "rotated") // a node is UP before it has the shared root
	c.Expect(nil, "onnode 3 cat /dev/shm/before /srv/d/rotated", "^shared\n$")
	testkit.Eventually(t, "node 3 to switch", func() bool { return ca(3) == ca(1) })
	c.Script(3, "echo later >/dev/shm/after")
	c.Expect(nil, "cat /dev/shm/after", "^later\n$")
}
