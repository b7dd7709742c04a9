package monitor

import (
	"context"
	"maps"
	"slices"
	"sync"

	"ssi/cluster/ics"
	"ssi/internal/errno"
	"ssi/internal/id"
)

const (
	// maxProbes is how many peers a node probes for one query, besides those that were unreachable before.
	maxProbes = 8
	// A path is lossy if lossySamples of the last lossWindow samples have lost at least one segment in lossRatio.
	lossWindow, lossySamples, lossRatio = 8, 4, 20
)

// paths tracks the network paths from this node to its peers.
type paths struct {
	mu          sync.Mutex
	samples     []map[id.Node]ics.Traffic // the last lossWindow
	next        int                       // where the next probes begin
	unreachable []id.Node
}

func (p *paths) record(sample map[id.Node]ics.Traffic) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.samples = append(p.samples[max(len(p.samples)+1-lossWindow, 0):], sample)
}

// lossy returns the peers to which packets keep getting lost. An outage does not count, because it delivers nothing.
func (p *paths) lossy() []id.Node {
	p.mu.Lock()
	defer p.mu.Unlock()
	bad := map[id.Node]int{}
	for _, sample := range p.samples {
		for peer, t := range sample {
			lost := int64(t.Retransmitted) - int64(t.Duplicates)
			bad[peer] += one(t.Delivered > 0 && lost*lossRatio >= int64(t.Delivered))
		}
	}
	maps.DeleteFunc(bad, func(_ id.Node, count int) bool { return count < lossySamples })
	return slices.Sorted(maps.Keys(bad))
}

// due returns the peers to probe now. In a large cluster they take turns.
func (p *paths) due(peers []id.Node) (some []id.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, n := range peers {
		if (i+p.next)%len(peers) < maxProbes || slices.Contains(p.unreachable, n) {
			some = append(some, n)
		}
	}
	p.next += maxProbes
	return some
}

// probe returns the members that this node cannot reach. A refusal, as by an older version, counts as an answer.
func (m *Monitor) probe(ctx context.Context) (unreachable []id.Node) {
	s := m.c.Status()
	if !s.Serving {
		return nil
	}
	nodes := Working(s)
	self := slices.Index(nodes, s.Self)
	peers := slices.Concat(nodes[self+1:], nodes[:max(self, 0)]) // each node begins with different ones
	for _, a := range askAll[struct{}](ctx, m.Peers, m.paths.due(peers), methodPing, nil) {
		if errno.Is(a.Err, errno.Timeout) || errno.Is(a.Err, errno.Unavailable) {
			unreachable = append(unreachable, a.Node)
		}
	}
	m.paths.mu.Lock()
	defer m.paths.mu.Unlock()
	m.paths.unreachable = unreachable
	return unreachable
}
