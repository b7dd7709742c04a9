package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"ssi/internal/api"
)

const (
	startNodes  = 100
	startBudget = 40 // s of processor, all nodes
)

// measureStart measures what it takes until a hundred nodes are UP that join a new
// cluster: processor time, which other work on this machine changes least. None of
// them may count as dead meanwhile.
func measureStart(ctx context.Context, s *site) ([]Result, error) {
	began := time.Now()
	if err := s.startLab(ctx, profileLAN, startNodes); err != nil {
		return nil, err
	}
	took := time.Since(began)
	used, err := cpuOf(filepath.Dir(s.cgroup(1)))
	if err != nil {
		return nil, err
	}
	var history api.HistoryReply
	if err := s.call(ctx, 1, api.MethodClusterHistory, api.HistoryParams{}, &history); err != nil {
		return nil, err
	}
	dead := 0
	for _, t := range history.Transitions {
		if t.To == api.KCleanup {
			dead++
		}
	}
	if dead > 0 {
		return nil, fmt.Errorf("%d times a node counted as dead meanwhile", dead)
	}
	r := Result{
		Figure: fmt.Sprintf("%d nodes from nothing to UP, processor time", startNodes), Unit: seconds,
		Budgets: []Budget{{Limit: startBudget}}, Stats: statsOf(seconds, []float64{used.Seconds()}),
		Note: fmt.Sprintf("after %.0f s", took.Seconds()),
	}
	return []Result{r}, s.endLab()
}
