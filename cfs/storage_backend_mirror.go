package cfs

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

// mirrorStorage is a disk in each of two nodes. The registry fences: package mirror.
type mirrorStorage struct{ *Root }

// with calls f with the leg of a directory, and again if the peer has changed the record meanwhile.
func (s mirrorStorage) with(dir string, f func(*mirror.Leg) error) (device string, err error) {
	const attempts = 4
	m, err := mirrorAt(s.Cluster.Registry().Stale(), dir)
	if err != nil {
		return "", err
	}
	for range attempts {
		if err = s.withLeg(m.Minor, f); !errno.Is(err, errno.Exists) {
			break
		}
	}
	return drbd.Device(m.Minor).Path(), err
}

func (s mirrorStorage) first(ctx context.Context, table api.Storage) (string, error) {
	s.awaitRegistry(ctx)
	if err := s.recordMirror(ctx, table); err != nil {
		return "", err
	}
	return s.with(table.Dir, func(l *mirror.Leg) error { return l.Take(ctx, 1, false) })
}

func (s mirrorStorage) serial(dir, device string) (string, error) {
	m, err := mirrorAt(s.Cluster.Registry().Stale(), dir)
	if want := drbd.Device(m.Minor).Path(); err == nil && device != want {
		err = fmt.Errorf("%s is mounted there, and its mirror is %s", device, want)
	}
	return api.SerialMirror, err
}

func (s mirrorStorage) claim(ctx context.Context, info api.MountInfo, device string) error {
	return s.fence(ctx, info, device)
}

func (s mirrorStorage) holds(info api.MountInfo, n id.Node) bool {
	m, _ := mirrorAt(s.Cluster.Registry().Stale(), info.Dir) // find says what is wrong with it
	return m.Good(n)
}

func (s mirrorStorage) find(ctx context.Context, info api.MountInfo, _ bool) (string, error) {
	return s.with(info.Dir, func(l *mirror.Leg) error { return l.Check(ctx, info.Move.Forces()) })
}

func (s mirrorStorage) fence(ctx context.Context, info api.MountInfo, _ string) error {
	_, err := s.with(info.Dir, func(l *mirror.Leg) error {
		return l.Take(ctx, info.Shared.Tenure, info.Move.Forces())
	})
	return err
}

func (s mirrorStorage) yield(ctx context.Context, info api.MountInfo) (err error) {
	patience, cancel := context.WithTimeout(ctx, freeTime)
	defer cancel()
	for range retry.Until(patience, time.Millisecond, freeTime/20) { // udev may have it open for a moment
		if _, err = s.with(info.Dir, func(l *mirror.Leg) error { return l.Yield(ctx) }); err == nil {
			return nil
		}
	}
	return cmp.Or(err, context.Cause(patience))
}
