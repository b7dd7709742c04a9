package core

import (
	"testing"
	"time"

	"ssi/cluster/member"
)

// TestPausedLeaderEvictsNobody: a leader does not count the time in which it could not grant leases as the silence of
// other nodes.
func TestPausedLeaderEvictsNobody(t *testing.T) {
	for seed := range uint64(20) {
		w := cluster(t, seed, 2+int(seed%3))
		for _, n := range w.nodes {
			n.pause()
		}
		runFor(t, w, 5*time.Second)
		for _, n := range w.nodes {
			n.resume()
			runFor(t, w, 100*time.Millisecond)
		}
		runFor(t, w, 5*time.Second)
		for _, tr := range w.node(1).core.View().History {
			if tr.To == member.KCleanup {
				t.Errorf("seed %d: node %d was declared dead: %s", seed, tr.Node, tr.Cause)
			}
		}
	}
}
