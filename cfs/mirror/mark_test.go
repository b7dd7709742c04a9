package mirror

import (
	"testing"

	"ssi/cfs/drbd"
)

// checkConfirmed fails the test if a leg that the record allows to serve lacks a write that a server has confirmed.
func (w *world) checkConfirmed() {
	for _, n := range w.nodes {
		if n.broken && n.writeOfBroken < w.confirmed && w.last().Outdated != n.self {
			w.t.Fatalf("seed %d: the failed disk of node %d lacks write %d, but could be served: %+v", w.seed, n.self,
				w.confirmed, w.last())
		}
	}
}

// After the failure of either disk, the server waits for the record, and not longer.
func TestFailureIsRecordedFirst(t *testing.T) {
	for _, resyncing := range []bool{false, true} {
		for i := range 2 {
			w := newWorld(t, 0)
			primary := w.whole()
			w.last().Served = true
			if resyncing { // the resync has ended, but the record does not say so yet
				w.last().Outdated, primary.mark = primary.other.self, PeerOutdated
			}
			failing := w.nodes[i]
			failing.breakDisk()
			if covered := resyncing && failing != primary; Replicated(primary.state(), primary.mark) != covered {
				t.Fatalf("node %d, resyncing=%v: replicated is not %v", failing.self, resyncing, covered)
			}
			_ = primary.leg.Step(t.Context()) // it reports a failed disk
			if !Replicated(primary.state(), primary.mark) || w.last().Outdated != failing.self {
				t.Errorf("node %d, resyncing=%v: mark %q with %+v", failing.self, resyncing, primary.mark, w.last())
			}
		}
	}
}

// A daemon that finds a mirror with one leg and no mark, as after an upgrade, lets the server continue.
func TestMarkIsRestored(t *testing.T) {
	w := newWorld(t, 0)
	n := w.whole()
	n.other.powerOff()
	w.run(20)
	n.mark, n.leg = NoMark, New(n.self, n)
	if w.run(20); !Replicated(n.state(), n.mark) {
		t.Errorf("mark %q with %+v", n.mark, w.last())
	}
}

func TestMissedWriteOutdatesPeer(t *testing.T) {
	w := newWorld(t, 0)
	n := w.whole()
	if n.drbd.OutOfSync = 4096; Replicated(n.state(), n.mark) {
		t.Error("a write that the peer has refused counts as replicated")
	}
	if err := n.leg.Step(t.Context()); err != nil || w.last().Outdated != n.other.self || n.drbd.Connection != drbd.StandAlone {
		t.Errorf("%v: %+v", err, w.last())
	}
}
