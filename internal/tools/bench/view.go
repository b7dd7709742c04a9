package main

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"time"

	"ssi/internal/id"
)

const (
	viewNodes   = 8
	viewPerNode = 125 // processes
	viewBudget  = 50  // ms
	farMany     = 2000
	nearMany    = 1000
	manyBudget  = 1.5 // times native
	viewRounds  = 30
	viewTime    = 20 * time.Second // for all processes to be in the view
)

// measureProc measures the stock ps where it sees the processes of all nodes.
func measureProc(ctx context.Context, s *site) ([]Result, error) {
	all := Result{Figure: fmt.Sprintf("ps aux (procps), %d nodes of %d processes", viewNodes, viewPerNode), Unit: ms,
		Budgets: []Budget{{Limit: viewBudget}}}
	far := Result{Figure: fmt.Sprintf("ps aux (procps), %d remote processes", farMany), Unit: ms,
		Budgets: []Budget{{Limit: manyBudget, Times: true}}}
	near := Result{Figure: fmt.Sprintf("ps aux (procps), %d local processes", nearMany), Unit: ms,
		Budgets: []Budget{{Limit: manyBudget, Times: true}}}
	spread := map[id.Node]int{}
	for n := id.Node(1); n <= viewNodes; n++ {
		spread[n] = viewPerNode
	}
	var results []Result
	for _, c := range []struct {
		result *Result
		nodes  int
		spread map[id.Node]int
	}{{&all, viewNodes, spread}, {&far, 2, map[id.Node]int{2: farMany}}, {&near, 1, map[id.Node]int{1: nearMany}}} {
		if err := s.comparePS(ctx, c.result, c.nodes, c.spread); err != nil {
			return results, err
		}
		if c.result == &all {
			got, err := s.pdsh(ctx)
			all.Peers = append(all.Peers, peer(fmt.Sprintf("pdsh ps aux on %d nodes by ssh", viewNodes), ms, got, err))
		}
		results = append(results, *c.result)
	}
	return results, nil
}

// comparePS measures ps on node 1 of a lab of its own whose nodes have so many
// processes that sleep, beside ps in a PID namespace that has as many in all.
func (s *site) comparePS(ctx context.Context, r *Result, nodes int, spread map[id.Node]int) (err error) {
	if err := s.startLab(ctx, profileFast, nodes); err != nil {
		return err
	}
	defer func() { // before the next lab
		if e := s.endLab(); err == nil {
			err = e
		}
	}()
	total := 0
	for n := id.Node(1); n <= id.Node(nodes); n++ {
		if spread[n] == 0 {
			continue
		}
		w, err := s.startWorker(ctx, n, byLogin)
		if err != nil {
			return err
		}
		defer w.close()
		if err := sleepers(ctx, w, spread[n]); err != nil {
			return err
		}
		total += spread[n]
	}
	viewer, err := s.startWorker(ctx, 1, byLogin)
	if err != nil {
		return err
	}
	defer viewer.close()
	seen, err := sees(ctx, viewer, total)
	if err != nil {
		return err
	}
	alone, err := s.startWorker(ctx, 0, apart)
	if err != nil {
		return err
	}
	defer alone.close()
	if err := sleepers(ctx, alone, total); err != nil {
		return err
	}
	native, err := sees(ctx, alone, total)
	if err != nil {
		return err
	}
	p := &pair{viewer, alone}
	o := order{Load: load{Parallel: 1, For: 20 * time.Second, Max: 2}, Argv: []string{"ps", "aux"}}
	if *r, err = p.compare(ctx, *r, fmt.Sprintf("ps aux, native /proc, %d processes", total),
		viewRounds, jobProcs, o); err != nil {
		return err
	}
	r.Note = fmt.Sprintf("%d processes in the view, %d in the native /proc", seen, native)
	return nil
}

// sleepers lets a worker hold processes.
func sleepers(ctx context.Context, w *worker, n int) error {
	o := order{Load: load{For: time.Minute}, Argv: []string{"sleep", "3600"}, Count: n}
	_, err := w.do(ctx, jobHold, o)
	return err
}

// sees waits until a worker sees at least n processes in /proc.
func sees(ctx context.Context, w *worker, n int) (int, error) {
	count := 0
	err := await(ctx, viewTime, w.name+" does not see all processes", func(ctx context.Context) error {
		got, err := w.do(ctx, jobCount, order{})
		if count = got.Count; err == nil && count < n {
			err = fmt.Errorf("%d of %d are in /proc", count, n)
		}
		return err
	})
	return count, err
}

// pdsh is what administrators do without ssi: ps by ssh on each of as many nodes
// at once. There is one sshd, so the nodes are connections to it, and each ps is
// of a PID namespace with as many processes as a node has.
func (s *site) pdsh(ctx context.Context) (samples, error) {
	if _, err := exec.LookPath("pdsh"); err != nil {
		return samples{}, fmt.Errorf("%w: apt-get install pdsh", err)
	}
	if _, err := s.sshServer(ctx); err != nil {
		return samples{}, err
	}
	node, err := s.startWorker(ctx, 0, apart)
	if err != nil {
		return samples{}, err
	}
	defer node.close()
	if err := sleepers(ctx, node, viewPerNode); err != nil {
		return samples{}, err
	}
	list := []string{"nsenter", "-t", strconv.Itoa(<-node.pid), "-m", "-p", "ps", "aux"}
	argv := append([]string{"pdsh", "-R", "exec", "-w", fmt.Sprintf("node[1-%d]", viewNodes)}, sshArgv(list...)...)
	return startProcesses(ctx, load{Parallel: 1, For: time.Minute, Max: 20}, "", argv)
}
