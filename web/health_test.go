package web

import (
	"context"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/monitor/health"
)

// silentNode is the largest cluster with a node that makes each query take 3 s.
type silentNode struct {
	counting
	now     time.Time
	queries []time.Time
}

func (s *silentNode) Snapshot(ctx context.Context) (health.Snapshot, error) {
	s.queries, s.now = append(s.queries, s.now), s.now.Add(3*time.Second)
	return health.Snapshot{Status: s.Overview(ctx).Status, Facts: api.Facts{Nodes: make([]api.NodeFacts, id.MaxNode)}}, nil
}

// A fault that a query has just missed reaches the page within 10 s, although viewers share the queries.
func TestHealthIsFresh(t *testing.T) {
	var cache healthCache
	s := &silentNode{now: time.Now()}
	for len(s.queries) < 2 {
		s.now = s.now.Add(10 * time.Millisecond)
		_, err := cache.get(t.Context(), s, func() time.Time { return s.now })
		testkit.Must(t, err)
	}
	const pagePause = 2 * time.Second
	if delay := s.now.Sub(s.queries[0]) + pagePause; delay > 10*time.Second {
		t.Errorf("a fault appears after %v", delay)
	}
	if interval := s.queries[1].Sub(s.queries[0]); interval < 4*time.Second {
		t.Errorf("all nodes are queried every %v", interval)
	}
}
