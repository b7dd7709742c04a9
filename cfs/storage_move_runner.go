package cfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/errno"
)

// tendMoves does this node's part in all moves, until ctx ends. Its clients follow one disk while it works on another.
func (r *Root) tendMoves(ctx context.Context) {
	r.awaitRegistry(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.atNews(ctx, lookTime, r.followMoves) }) // a client stores its last writes after the hand-over
	wg.Go(func() { r.awaitHandOver(ctx) })
	wg.Go(func() { r.tendDisks(ctx, true) })
	r.tendDisks(ctx, false)
}

// tendDisks runs a mover for the root, or for all other disks: a step of these may wait for the root.
func (r *Root) tendDisks(ctx context.Context, root bool) {
	m := newMover(r.Cluster.Self(), machine{r}, time.Now)
	r.tend(ctx, lookTime, func(ctx context.Context) (err error) {
		var all error
		for _, info := range r.plannedDisks() {
			if (info.Dir == "/") != root {
				continue
			}
			wrong := m.step(ctx, info)
			if wrong == nil || errno.Is(wrong, errno.Exists) { // there is news
				continue
			}
			if all = errors.Join(all, fmt.Errorf("%s: %w", info.Dir, wrong)); !errors.As(wrong, &setback{}) {
				err = all
			}
		}
		r.tellStorage(fmt.Sprint("mover ", root), all, "it is tried again; `ssi cfs move` has another node serve it")
		return err
	})
}

// followMoves tells the role where the servers are.
func (r *Root) followMoves(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, hangTime)
	defer cancel()
	all := slices.DeleteFunc(r.plannedDisks(), func(info api.MountInfo) bool { return info.Shared.UUID == "" })
	if len(all) == 0 {
		return nil
	}
	var err error
	for _, info := range all {
		err = errors.Join(err, r.Role.Edit(info.Source, func(m *cfsd.Mount) {
			now := mountOf(info)
			m.Node, m.Source, m.Shared, m.To = now.Node, now.Source, now.Shared, now.To
		}))
	}
	_ = r.Role.Heed(ctx) // a new role reads the plan, and Watch tells one that does not answer now
	return err
}

// tend is atNews, until a machine that ends has handed its disks over.
func (r *Root) tend(ctx context.Context, period time.Duration, f func(context.Context) error) {
	r.atNews(ctx, period, func(ctx context.Context) error {
		if handedOver() {
			return nil
		}
		return f(ctx)
	})
}

// plannedDisks is what the registry has of the disks of this node's plan.
func (r *Root) plannedDisks() []api.MountInfo {
	plan := r.Role.Plan()
	all, _, _ := mountsIn(r.Cluster.Registry().Stale()) // enforce says what is wrong with it
	return slices.DeleteFunc(all, func(info api.MountInfo) bool {
		m, ok := plan.Mount(info.Source)
		return !ok || !sameDisk(m)(info)
	})
}
