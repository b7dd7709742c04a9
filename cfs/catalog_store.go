package cfs

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
)

func (r *Root) write(ctx context.Context, ops ...*registry.Op) error {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	if _, err := r.Cluster.Registry().Txn(ctx, true, nil, ops...); err != nil {
		return fmt.Errorf("tell the others where the root is: %w", err)
	}
	return nil
}

// shareMounts writes what all nodes have to mount, if nobody else did since revision.
func (r *Root) shareMounts(ctx context.Context, all []api.MountInfo, revision uint64) error {
	if len(all) > maxMounts {
		return fmt.Errorf("%d mounts for all nodes, at most %d", len(all), maxMounts)
	}
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	done, err := r.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(api.KeyMounts, revision)},
		registry.PutOp(api.KeyMounts, b, 0))
	if err != nil {
		return fmt.Errorf("tell the others of mounts: %w", err)
	}
	// the next look sees it
	_, err = r.Cluster.Revision().Wait(ctx, func(now uint64) bool { return now >= done.Revision })
	return err
}

// swap changes a key that has a revision, and returns the new one when this node has that. After a conflict it has
// what it was missing.
func (r *Root) swap(ctx context.Context, key string, revision uint64, op *registry.Op) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	done, err := r.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(key, revision)}, op)
	if errno.Is(err, errno.Exists) {
		_ = r.Cluster.Barrier(ctx) // else the next attempt fails, too
	}
	if err != nil {
		return 0, err
	}
	_, err = r.Cluster.Revision().Wait(ctx, func(now uint64) bool { return now >= done.Revision })
	return done.Revision, err
}

// catchUp returns when this node has all that the registry had.
func (r *Root) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	return r.Cluster.Barrier(ctx)
}

// awaitRegistry returns when a new daemon has of the registry what the last one acted on, or ctx ends.
func (r *Root) awaitRegistry(ctx context.Context) {
	for range retry.Until(ctx, firstPause/10, firstPause) {
		if r.Cluster.Barrier(ctx) == nil {
			return
		}
	}
}

// atNews calls f whenever the registry or the membership changes, and each period. After an error it pauses: f may
// have changed the registry itself.
func (r *Root) atNews(ctx context.Context, period time.Duration, f func(context.Context) error) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	for ctx.Err() == nil {
		_, written := r.Cluster.Revision().Get()
		_, members := r.Cluster.Members().Get()
		if r.Cluster.Serving().Load().OK && f(ctx) != nil {
			written, members = nil, nil
		}
		select {
		case <-ctx.Done():
		case <-written:
		case <-members:
		case <-tick.C:
		}
	}
}
