package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ssi/cfs/internal/stall"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/mirror"
	"ssi/internal/retry"
)

// watchDisk reports a leg's disk while it does not respond, and abandons it if it hangs, until ctx ends. It does not
// take the leg's lock, whose holder may be blocked on the disk.
func (m legMachine) watchDisk(ctx context.Context) {
	stall.Watch(ctx, ctx.Done(), func() stall.Sample { return m.sample(m.disk()) }, func(silent time.Duration) {
		m.set.legs[m.Device-firstMinor].stalled.Store(silent >= stall.Threshold)
		var err error
		if m.Stalled() {
			r, _ := m.Read() // Leg.Step reports errors
			err = fmt.Errorf("the mirror of %s: %s: %w", r.Dir, m.disk(), mirror.ErrStalled)
		}
		if silent >= hangTimeout && m.set.cluster.Serving().Load().OK && !supervise.HandoverEnded() {
			ctx, cancel := context.WithTimeout(ctx, setupTimeout)
			defer cancel()
			err = errors.Join(err, mirror.Abandon(ctx, m.set.cluster.Self(), m))
		}
		m.set.problems.set("disk of "+m.Path(), err, stallAdvice)
	})
}

// disk returns the leg's attached disk, or else the one that it would attach, or "".
func (m legMachine) disk() string {
	if attached := m.Backing(); attached != "" {
		return attached
	}
	r, _ := m.Read() // Leg.Step reports errors
	if i := slices.Index(r.Table.Servers, m.set.cluster.Self()); i >= 0 && i < len(r.Table.Devices) {
		return r.Table.Devices[i]
	}
	if own, _ := r.Of(m.set.cluster.Self()); own != nil {
		return own.Device
	}
	return ""
}

// sample asks for a probe only while DRBD uses the disk, because a process cannot exit while its probe is blocked.
func (m legMachine) sample(disk string) stall.Sample {
	s := stall.Read(stall.Number(disk))
	if state, _ := m.State(); state.DiskInUse { // Leg.Step reports errors
		s.Probe = disk
	}
	return s
}

func (m legMachine) Stalled() bool { return m.set.legs[m.Device-firstMinor].stalled.Load() }

func (m legMachine) Drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stall.Threshold)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, legPollInterval) {
		if s, err := m.State(); err != nil || !s.DiskInUse {
			return err
		}
		// Requests that are not in flight wait for a lost path, or for room in DRBD's activity log.
		disk := m.Backing()
		if before := m.sample(disk); !before.Busy && m.probe(ctx, disk) {
			if after := m.sample(disk); !after.Busy && after.Advanced(before) { // else the statistics are off
				return nil
			}
		}
	}
	return mirror.ErrStalled
}

// probe reports whether a read of the disk ends before ctx. At most one read for each leg stays blocked.
func (m legMachine) probe(ctx context.Context, disk string) bool {
	probing, done := &m.set.legs[m.Device-firstMinor].probing, make(chan struct{})
	if probing.Swap(true) {
		return false
	}
	go func() {
		defer close(done)
		stall.Probe(disk)
		probing.Store(false)
	}()
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return false
	}
}

// abort calls Abort once the disk has no requests.
func (m legMachine) abort(ctx context.Context) error {
	// Disconnect blocks on a hung disk, and suspends new requests.
	for _, step := range []func(context.Context) error{m.Drain, m.Disconnect, m.Drain, m.Abort} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}
