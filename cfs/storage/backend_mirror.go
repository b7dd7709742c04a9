package storage

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"ssi/cfs/drbd"
	"ssi/cfs/mirror"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// mirrorBackend stores a file system on one disk in each of two nodes. It fences through the registry; see package
// mirror.
type mirrorBackend struct{ set *mirrorSet }

// withLeg calls f with the leg for dir, and retries if the peer changed the record concurrently.
func (s mirrorBackend) withLeg(dir string, f func(*mirror.Leg) error) (device string, err error) {
	const attempts = 4
	m, err := mirrorAt(s.set.cluster.Registry().Stale(), dir)
	if err != nil {
		return "", err
	}
	for range attempts {
		if err = s.set.withLeg(m.Minor, f); !errno.Is(err, errno.Exists) {
			break
		}
	}
	return drbd.Device(m.Minor).Path(), err
}

func (s mirrorBackend) initialDevice(ctx context.Context, table api.Storage) (string, error) {
	s.set.catalog.AwaitCurrent(ctx)
	if err := s.set.createRecord(ctx, table); err != nil {
		return "", err
	}
	return s.withLeg(table.Dir, func(l *mirror.Leg) error { return l.Take(ctx, 1, false) })
}

func (s mirrorBackend) serial(dir, device string) (string, error) {
	m, err := mirrorAt(s.set.cluster.Registry().Stale(), dir)
	if want := drbd.Device(m.Minor).Path(); err == nil && device != want {
		err = fmt.Errorf("the mounted device is %s, but must be the mirror %s", device, want)
	}
	return api.SerialMirror, err
}

func (s mirrorBackend) claim(ctx context.Context, info api.MountInfo, device string) error {
	return s.fence(ctx, info, device)
}

func (s mirrorBackend) hasData(info api.MountInfo, n id.Node) bool {
	m, _ := mirrorAt(s.set.cluster.Registry().Stale(), info.Dir) // find reports errors
	return m.Good(n)
}

func (s mirrorBackend) find(ctx context.Context, info api.MountInfo, _ bool) (string, error) {
	return s.withLeg(info.Dir, func(l *mirror.Leg) error { return l.Check(ctx, info.Move.Forces()) })
}

func (s mirrorBackend) fence(ctx context.Context, info api.MountInfo, _ string) error {
	_, err := s.withLeg(info.Dir, func(l *mirror.Leg) error {
		return l.Take(ctx, info.Shared.Tenure, info.Move.Forces())
	})
	return err
}

func (s mirrorBackend) yield(ctx context.Context, info api.MountInfo) (err error) {
	retryCtx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	for range retry.Until(retryCtx, time.Millisecond, releaseTimeout/20) { // udev may have it open
		if _, err = s.withLeg(info.Dir, func(l *mirror.Leg) error { return l.Yield(ctx) }); err == nil {
			return nil
		}
	}
	return cmp.Or(err, context.Cause(retryCtx))
}
