package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/errno"
)

// moveRunner steps the movers, and tells the cfs daemon when a disk changes servers.
type moveRunner struct {
	cluster  *cluster.Cluster
	catalog  *catalog.Store
	daemon   *cfsd.Control
	problems *problems
	host     *diskHost
	shutdown *shutdown
}

// run works until ctx ends. Separate goroutines let the clients follow one disk while a mover is busy with another.
func (mr *moveRunner) run(ctx context.Context) {
	mr.catalog.AwaitCurrent(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { mr.catalog.Watch(ctx, pollInterval, mr.followMoves) }) // clients still write after a handover
	wg.Go(func() { mr.shutdown.awaitHandover(ctx) })
	wg.Go(func() { mr.watchStalls(ctx) })
	wg.Go(func() { mr.runMover(ctx, true) })
	mr.runMover(ctx, false)
}

// runMover runs a mover for either the root or all other disks, whose steps may block on the root.
func (mr *moveRunner) runMover(ctx context.Context, root bool) {
	m := newMover(mr.cluster.Self(), mr.host, time.Now)
	watchUntilHandover(ctx, mr.catalog, pollInterval, func(ctx context.Context) (err error) {
		var all error
		for _, info := range mr.host.plannedDisks() {
			if (info.Dir == "/") != root {
				continue
			}
			if err := mr.host.releaseAbandoned(ctx, info); err != nil {
				all = errors.Join(all, fmt.Errorf("%s: %w", info.Dir, err))
			}
			stepErr := m.step(ctx, info)
			if stepErr == nil || errno.Is(stepErr, errno.Exists) { // a conflicting write triggers another step
				continue
			}
			if all = errors.Join(all, fmt.Errorf("%s: %w", info.Dir, stepErr)); !errors.As(stepErr, &failure{}) {
				err = all
			}
		}
		mr.problems.set(fmt.Sprint("mover ", root), all,
			"ssi retries automatically; use `ssi cfs move` to choose another server")
		return err
	})
}

// followMoves tells the cfs daemon which node serves each disk.
func (mr *moveRunner) followMoves(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, supervise.HangTimeout)
	defer cancel()
	all := slices.DeleteFunc(mr.host.plannedDisks(), func(info api.MountInfo) bool { return info.Shared.UUID == "" })
	if len(all) == 0 {
		return nil
	}
	var err error
	for _, info := range all {
		err = errors.Join(err, mr.daemon.Edit(info.Source, func(m *cfsd.Mount) {
			now := catalog.ToPlan(info)
			m.Node, m.Source, m.Shared, m.To = now.Node, now.Source, now.Shared, now.To
		}))
	}
	_ = mr.daemon.Heed(ctx) // a restarted daemon reads the plan, and the supervisor retries
	return err
}

// watchUntilHandover is like Store.Watch, but stops calling f once the handover at shutdown has ended.
func watchUntilHandover(ctx context.Context, store *catalog.Store, period time.Duration,
	f func(context.Context) error) {
	store.Watch(ctx, period, func(ctx context.Context) error {
		if supervise.HandoverEnded() {
			return nil
		}
		return f(ctx)
	})
}

// plannedDisks returns the registry entries of the disks in this node's plan.
func (h *diskHost) plannedDisks() []api.MountInfo {
	plan := h.daemon.Plan()
	all, _, _ := catalog.ReadMounts(h.cluster.Registry().Stale()) // the enforcer reports errors
	return slices.DeleteFunc(all, func(info api.MountInfo) bool {
		m, ok := plan.Mount(info.Source)
		return !ok || !catalog.SameDisk(m)(info)
	})
}
