package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
)

const (
	// Timeout limits one registry operation.
	Timeout = 5 * time.Second
	// maxMounts is the maximum number of clusterwide mounts.
	maxMounts = 256

	minRetryDelay, maxRetryDelay = 100 * time.Millisecond, time.Second
)

// Store writes records to the registry and waits for changes.
type Store struct {
	Cluster *cluster.Cluster
}

// Write applies ops in one unconditional transaction.
func (st *Store) Write(ctx context.Context, ops ...*registry.Op) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	if _, err := st.Cluster.Registry().Txn(ctx, true, nil, ops...); err != nil {
		return fmt.Errorf("publish the root's location: %w", err)
	}
	return nil
}

// WriteMounts replaces the list of clusterwide mounts, unless it has changed since revision.
func (st *Store) WriteMounts(ctx context.Context, all []api.MountInfo, revision uint64) error {
	if len(all) > maxMounts {
		return fmt.Errorf("too many clusterwide mounts: %d, the limit is %d", len(all), maxMounts)
	}
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	done, err := st.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(api.KeyMounts, revision)},
		registry.PutOp(api.KeyMounts, b, 0))
	if err != nil {
		return fmt.Errorf("publish the clusterwide mounts: %w", err)
	}
	// Wait until local reads see the change.
	_, err = st.Cluster.Revision().Wait(ctx, func(now uint64) bool { return now >= done.Revision })
	return err
}

// Swap applies op if key still has the given revision. It returns the new revision once this node has applied it.
// After a conflict, it catches up with the registry before it returns the error.
func (st *Store) Swap(ctx context.Context, key string, revision uint64, op *registry.Op) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	done, err := st.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(key, revision)}, op)
	if errno.Is(err, errno.Exists) {
		_ = st.Cluster.Barrier(ctx) // otherwise a retry would conflict too
	}
	if err != nil {
		return 0, err
	}
	_, err = st.Cluster.Revision().Wait(ctx, func(now uint64) bool { return now >= done.Revision })
	return done.Revision, err
}

// CatchUp waits until this node has applied all committed changes.
func (st *Store) CatchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	return st.Cluster.Barrier(ctx)
}

// AwaitCurrent is like CatchUp, but retries until ctx ends. Afterwards, a restarted daemon sees every change that its
// predecessor acted on.
func (st *Store) AwaitCurrent(ctx context.Context) {
	for range retry.Until(ctx, minRetryDelay, maxRetryDelay) {
		if st.Cluster.Barrier(ctx) == nil {
			return
		}
	}
}

// Watch calls f whenever the registry or the membership changes, and once per period, until ctx ends. It skips the
// call while the node may not serve. After an error it waits for the next period, because f itself may have changed
// the registry.
func (st *Store) Watch(ctx context.Context, period time.Duration, f func(context.Context) error) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	for ctx.Err() == nil {
		_, written := st.Cluster.Revision().Get()
		_, members := st.Cluster.Members().Get()
		if st.Cluster.Serving().Load().OK && f(ctx) != nil {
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
