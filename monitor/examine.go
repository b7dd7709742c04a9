package monitor

import (
	"context"
	"sync"

	"ssi/internal/api"
	"ssi/monitor/health"
)

// Examine makes the queries for a snapshot concurrently. It fails only if status does.
func Examine(status func() (*api.ClusterStatus, error), loads func() (api.Loads, error),
	facts func() (api.Facts, error)) (s health.Snapshot, err error) {
	var factsErr error
	var wg sync.WaitGroup
	wg.Go(func() { s.Loads, _ = loads() }) // a fenced node has none, and its status says why
	wg.Go(func() { s.Facts, factsErr = facts() })
	s.Status, err = status()
	if wg.Wait(); err == nil && factsErr != nil {
		s.Facts.Nodes = []api.NodeFacts{{Node: s.Status.Self, Error: factsErr.Error()}}
	}
	return s, err
}

// examine makes the queries of `ssi status`.
func (m *Monitor) examine(ctx context.Context) (health.Snapshot, error) {
	return Examine(
		func() (*api.ClusterStatus, error) {
			return ask[*api.ClusterStatus](ctx, api.MethodClusterStatus, api.StatusParams{Measure: true})
		},
		func() (api.Loads, error) { return ask[api.Loads](ctx, api.ProcessLoads, nil) },
		func() (api.Facts, error) { return m.facts(ctx, struct{}{}) })
}
