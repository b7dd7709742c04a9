package monitor

import (
	"slices"
	"testing"

	"ssi/cluster/ics"
	"ssi/internal/id"
)

func TestLossyPaths(t *testing.T) {
	var p paths
	for i := range 2 * lossWindow {
		p.record(map[id.Node]ics.Traffic{
			1: {Delivered: 10, Retransmitted: 2},
			2: {Retransmitted: 5},                               // an outage
			3: {Delivered: 10, Retransmitted: 2, Duplicates: 2}, // a slow peer
			4: {Delivered: 1000, Retransmitted: 2},
			5: {Delivered: 10, Retransmitted: uint32(9 * one(i%lossWindow == 0))}, // single bursts
			6: {Delivered: 10, Retransmitted: uint32(2 * one(i < lossWindow))},    // repaired
		})
	}
	if got := p.lossy(); !slices.Equal(got, []id.Node{1}) {
		t.Errorf("lossy: %v", got)
	}
}

func TestProbesTakeTurns(t *testing.T) {
	p, probed := paths{unreachable: []id.Node{50}}, map[id.Node]bool{}
	var peers []id.Node
	for n := range id.Node(126) {
		peers = append(peers, n+1)
	}
	for range len(peers)/maxProbes + 1 {
		due := p.due(peers)
		if len(due) > maxProbes+1 || !slices.Contains(due, 50) {
			t.Errorf("due: %v", due)
		}
		for _, n := range due {
			probed[n] = true
		}
	}
	if len(probed) != len(peers) {
		t.Errorf("%d of %d peers were probed", len(probed), len(peers))
	}
}
