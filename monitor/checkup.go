package monitor

import (
	"context"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/monitor/health"
)

// A Checkup is a node's input to the health model in one small reply.
type Checkup struct {
	Facts        api.NodeFacts `json:"facts"`
	MemTotal     uint64        `json:"mem_total"`
	MemAvailable uint64        `json:"mem_available"`
	LoadError    string        `json:"load_error,omitempty"`

	// The node's clock before and after the checkup, in Unix nanoseconds.
	Began int64 `json:"began"`
	Ended int64 `json:"ended"`
}

func (m *Monitor) checkup(ctx context.Context, _ struct{}) (c Checkup, err error) {
	c.Began = time.Now().UnixNano()
	var wg sync.WaitGroup
	wg.Go(func() { c.Facts, err = m.healthFacts(ctx) })
	own, loadErr := ask[api.Loads](ctx, api.ProcessLoads, api.ListLoads{Local: true})
	if loadErr != nil {
		c.LoadError = loadErr.Error()
	}
	for _, l := range own.Loads {
		c.MemTotal, c.MemAvailable, c.LoadError = l.MemTotal, l.MemAvailable, l.Error
	}
	wg.Wait()
	c.Ended = time.Now().UnixNano()
	return c, err
}

// clockOffset returns the smallest offset that fits the times of the call, so that a delay never looks like one.
func (c Checkup) clockOffset(asked, answered time.Time) time.Duration {
	return min(max(0, time.Unix(0, c.Ended).Sub(answered)), time.Unix(0, c.Began).Sub(asked))
}

// Checkups makes a snapshot from status, which it modifies, with one call to each node. It reports false if a node
// runs a version without that call.
func (p Peers) Checkups(ctx context.Context, status *api.ClusterStatus) (health.Snapshot, bool) {
	s, asked := health.Snapshot{Status: status}, time.Now()
	for _, a := range askAll[Checkup](ctx, p, Working(status), MethodCheckup, nil) {
		if errno.Is(a.Err, errno.NotFound) {
			return health.Snapshot{}, false
		} else if a.Err != nil {
			s.Facts.Nodes = append(s.Facts.Nodes, api.NodeFacts{Node: a.Node, Error: a.Err.Error()})
			continue
		}
		c := a.Reply
		c.Facts.Node = a.Node
		s.Facts.Nodes = append(s.Facts.Nodes, c.Facts)
		n := &status.Nodes[slices.IndexFunc(status.Nodes, func(n api.NodeInfo) bool { return n.Node == a.Node })]
		if n.Role != api.RoleWitness {
			n.ClockOffset = new(c.clockOffset(asked, a.Time))
			s.Loads.Loads = append(s.Loads.Loads,
				api.Load{Node: a.Node, MemTotal: c.MemTotal, MemAvailable: c.MemAvailable, Error: c.LoadError})
		}
	}
	return s, true
}

// Snapshot queries all nodes for the input of the health model. It is cheap enough for polling, because it omits the
// figures that only metrics and commands show.
func (m *Monitor) Snapshot(ctx context.Context) (health.Snapshot, error) {
	status := m.c.Status()
	// A joining node may not answer checkups yet, but its machine report says what it is waiting for.
	if !slices.ContainsFunc(status.Nodes, func(n api.NodeInfo) bool { return n.State == api.ComingUp }) {
		if s, ok := m.Checkups(ctx, status); ok {
			s.Facts.Failures, s.Facts.Round = m.watchServices().Failures, m.c.Round()
			return s, nil
		}
	}
	return m.examine(ctx)
}
