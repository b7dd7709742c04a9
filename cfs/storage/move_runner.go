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

// run works until ctx ends. Each disk has its own mover, because a step may block on that disk.
func (mr *moveRunner) run(ctx context.Context) {
	mr.catalog.AwaitCurrent(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { mr.catalog.Watch(ctx, pollInterval, mr.followMoves) }) // clients still write after a handover
	wg.Go(func() { mr.shutdown.awaitHandover(ctx) })
	wg.Go(func() { mr.watchStalls(ctx) })
	var running sync.Map // the names of the disks that have a mover
	watchUntilHandover(ctx, mr.catalog, pollInterval, func(context.Context) error {
		for _, info := range mr.host.plannedDisks() {
			if _, exists := running.LoadOrStore(info.Source, true); !exists {
				wg.Go(func() {
					defer running.Delete(info.Source)
					mr.runMover(ctx, info.Source)
				})
			}
		}
		return nil
	})
}

// runMover steps the mover of one disk until the disk leaves the plan or ctx ends.
func (mr *moveRunner) runMover(ctx context.Context, name string) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	defer mr.problems.set("mover "+name, nil, "")
	m := newMover(mr.cluster.Self(), mr.host, time.Now)
	watchUntilHandover(ctx, mr.catalog, pollInterval, func(ctx context.Context) error {
		info, planned := mr.host.plannedDisk(name)
		if !planned {
			stop()
			return nil
		}
		var releaseErr, stepErr error
		mr.watchStep(ctx, name, func() {
			releaseErr = mr.host.releaseAbandoned(ctx, info)
			stepErr = m.step(ctx, info)
		})
		if errno.Is(stepErr, errno.Exists) { // a conflicting write triggers another step
			stepErr = nil
		}
		err := errors.Join(releaseErr, stepErr)
		if err != nil {
			err = fmt.Errorf("%s: %w", info.Dir, err)
		}
		mr.problems.set("mover "+name, err, "ssi retries automatically; use `ssi cfs move` to choose another server")
		if errors.As(stepErr, &failure{}) { // it has its own delay
			return nil
		}
		return stepErr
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

// plannedDisk returns the one with the given name.
func (h *diskHost) plannedDisk(name string) (api.MountInfo, bool) {
	for _, info := range h.plannedDisks() {
		if info.Source == name {
			return info, true
		}
	}
	return api.MountInfo{}, false
}
