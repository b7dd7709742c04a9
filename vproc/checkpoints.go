package vproc

import (
	"context"
	"crypto/rand"
	"time"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/vproc/checkpoint"
)

const (
	// keyCheckpoints has the key that seals the images of jobs. It never changes.
	keyCheckpoints = "/sys/secret/checkpoint"
	// keyTimeout limits the creation of that key.
	keyTimeout = 10 * time.Second
)

func (s *Space) registerCheckpoints(local *api.Server) {
	local.Handle(api.ProcessCheckpoint, api.With(func(ctx context.Context, c *api.Call, in api.CheckpointJob) error {
		key, err := s.checkpointKey(ctx)
		if err != nil {
			return err
		}
		return s.rexec.SaveJob(ctx, c, in, key)
	}))
	local.Handle(api.ProcessRestart, api.With(func(ctx context.Context, c *api.Call, in api.RestartJob) error {
		rights, err := s.rexec.RightsOf(c)
		if err != nil {
			return err
		}
		key, err := s.checkpointKey(ctx)
		if err != nil {
			return err
		}
		return s.rexec.RestartJob(ctx, c, in, key, rights, s.adoption)
	}))
}

// checkpointKey returns the cluster's key, which it creates at the first use.
func (s *Space) checkpointKey(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	for {
		if e, err := s.cluster.Registry().Stale().Get(keyCheckpoints); err == nil {
			return e.Value, nil
		}
		key := make([]byte, checkpoint.KeySize)
		_, _ = rand.Read(key) // never fails
		_, err := s.cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(keyCheckpoints, 0)},
			registry.PutOp(keyCheckpoints, key, 0))
		if err == nil || errno.Is(err, errno.Exists) { // another node may have been first
			err = s.cluster.Barrier(ctx)
		}
		if err != nil {
			return nil, errno.New(errno.KindOf(err), "", 0, "create the cluster's key for checkpoints: %w", err)
		}
	}
}
