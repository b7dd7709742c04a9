package core

import (
	"testing"
	"time"

	"ssi/internal/id"
)

// shutDown lets a node leave in order, and switches it off.
func shutDown(t *testing.T, w *world, num id.Node, reboots bool) {
	t.Helper()
	n := w.node(num)
	n.do(func() { n.core.Leave("test", reboots) })
	runUntil(t, w, 10*time.Second, "left", func() bool { return n.status.Left })
	n.stopped = true
	n.crash()
}

func switchOn(w *world, num id.Node) {
	w.node(num).stopped = false
	w.node(num).start(true)
}

// TestVoterFailsDuringReboot: the quorum returns with the rebooting voter, without the one that has failed.
func TestVoterFailsDuringReboot(t *testing.T) {
	for seed := range uint64(30) {
		rebooting, failing := id.Node(seed%3+1), id.Node((seed+1+seed/3%2)%3+1)
		w := cluster(t, seed, 3)
		waitVoters(t, w, 1, 2, 3)
		shutDown(t, w, rebooting, true)
		runFor(t, w, time.Duration(seed)*time.Second)
		w.node(failing).stopped = true
		w.node(failing).crash()
		runFor(t, w, 5*time.Second)
		switchOn(w, rebooting)
		runUntil(t, w, time.Minute, "settled", w.up)
		mustWrite(t, w, rebooting, "x")
	}
}

// TestOthersServeDuringReboot: no order of shutdowns takes the quorum from the nodes that stay.
func TestOthersServeDuringReboot(t *testing.T) {
	for _, c := range []struct {
		nodes                 int
		before, leave, voters []id.Node
	}{
		{2, []id.Node{1, 2}, []id.Node{2}, []id.Node{1}},
		{3, []id.Node{1, 2, 3}, []id.Node{1}, []id.Node{1, 2, 3}},
		{3, []id.Node{1, 2, 3}, []id.Node{2, 3}, []id.Node{1}},
		{3, []id.Node{1, 2, 3}, []id.Node{1, 2}, []id.Node{3}},
		{4, []id.Node{1, 3, 4}, []id.Node{3}, []id.Node{1, 2, 4}},
	} {
		w := cluster(t, 1, c.nodes)
		waitVoters(t, w, c.before...)
		for _, n := range c.leave {
			shutDown(t, w, n, true)
		}
		runFor(t, w, 20*time.Second)
		waitVoters(t, w, c.voters...)
		mustWrite(t, w, c.voters[len(c.voters)-1], "x")
		for _, n := range c.leave {
			switchOn(w, n)
		}
		runUntil(t, w, time.Minute, "settled", w.up)
	}
}
