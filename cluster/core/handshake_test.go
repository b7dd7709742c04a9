package core

import (
	"testing"
	"time"
)

// TestBothTrustedCopies: two nodes find each other, and exchange few messages, if each last heard a copy of the other.
func TestBothTrustedCopies(t *testing.T) {
	for seed := range uint64(10) {
		w := cluster(t, seed, 3)
		waitVoters(t, w, 1, 2, 3)
		a, b := w.node(2).core, w.node(3).core
		for _, p := range []*peer{a.peer(3), b.peer(2)} {
			p.run, p.token, p.hears, p.log = 1, 1, true, a.ownLog()
		}
		before := w.sent
		w.node(1).stopped = true
		w.node(1).crash()
		runUntil(t, w, time.Minute, "nodes 2 and 3 elect a leader", func() bool {
			if w.sent-before > 500 {
				t.Fatalf("seed %d: the nodes have sent %d messages", seed, w.sent-before)
			}
			return a.lead != nil || b.lead != nil
		})
		runUntil(t, w, time.Minute, "settled", w.up)
		mustWrite(t, w, 2, "x")
	}
}
