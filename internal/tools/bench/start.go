package main

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"time"

	"ssi/internal/api"
)

const (
	maxStartNodes = 100
	nodesPerCPU   = 25  // an idle node takes over 1% of a CPU
	startBudget   = 0.4 // seconds of CPU time per node
)

// measureStart measures the CPU time until many nodes that join a new cluster are UP. None may be declared dead
// meanwhile.
func measureStart(ctx context.Context, s *site) ([]Result, error) {
	nodes := min(maxStartNodes, nodesPerCPU*runtime.NumCPU())
	began := time.Now()
	if err := s.startLab(ctx, profileLAN, nodes); err != nil {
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
		Figure: fmt.Sprintf("%d nodes from nothing to UP, processor time", nodes), Unit: seconds,
		Budgets: []Budget{{Limit: startBudget * float64(nodes)}}, Stats: statsOf(seconds, []float64{used.Seconds()}),
		Note: fmt.Sprintf("after %.0f s", took.Seconds()),
	}
	return []Result{r}, s.endLab()
}
