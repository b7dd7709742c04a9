package cfsd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/client"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	// stalledTime is how long a leaving client waits for a server that is connected but stores nothing.
	stalledTime = 5 * time.Minute
	// goodbyeTime is how long a client with nothing left to store may take to end its session.
	goodbyeTime = 10 * time.Second
	// publishTime is how long the node daemon gets to report a loss to the cluster.
	publishTime = 3 * time.Second
	// UnsavedPrefix starts the name of a file in the state directory that records the possible loss of data.
	UnsavedPrefix = "unsaved-"
)

// leave ends a client for good.
func (d *daemon) leave(m *mount) {
	m.left.Do(func() {
		err := d.store(m)
		if err != nil {
			d.recordLoss(m.Mount, err)
		}
		if err := m.client.RemoveSyncHook(err != nil); err != nil {
			d.log.Warn("cannot remove the sync hook", "op", "cfs", "dir", m.Dir, "err", err)
		}
		if err == nil {
			ctx, cancel := context.WithTimeout(context.Background(), goodbyeTime)
			defer cancel()
			err = m.client.Leave(ctx)
		}
		if m.stop(); err != nil { // requests that wait for the server would keep the connection open
			for _, path := range []string{m.Path(), m.Path() + secondSuffix} {
				_ = unix.Unmount(path, unix.MNT_FORCE|unix.UMOUNT_NOFOLLOW) // it aborts, though the mount is busy
			}
		}
		m.detach()
		_ = os.Remove(keeper.WrongDeviceDir + m.Name()) // there is normally none
		if err := dropAll(d.keep, m.Name()); err != nil {
			d.log.Warn("cannot drop the stored descriptors of a client", "op", "cfs", "dir", m.Dir, "err", err)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.mounts, m.Name())
	})
}

// store waits until the server's disk has all data of a client, for as long as the server makes progress.
func (d *daemon) store(m *mount) error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	before := m.client.Status()
	done := make(chan error, 1)
	go func() { done <- m.client.Flush(ctx) }()
	watch := progress{journal: before.Journal, stored: time.Now(), connected: time.Now()}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case err := <-done:
			if err == nil && before.Journal > 0 && m.client.Status().Evictions > before.Evictions {
				return errors.New("the server has evicted this node")
			}
			return err
		case now := <-tick.C:
			if err := watch.check(now, m.client.Status()); err != nil {
				cancel(err)
			} else if err := os.WriteFile(keeper.StoringMark, nil, 0o644); err != nil {
				d.log.Warn("cannot extend the shutdown timeout", "op", "cfs", "err", err)
			}
		}
	}
}

// progress decides when a leaving client gives up.
type progress struct {
	journal           int       // bytes that were not on the disk at the last check
	stored, connected time.Time // when the journal last shrank, and when the server was last reachable
}

// check returns the reason to give up, or nil.
func (p *progress) check(now time.Time, s client.Status) error {
	if s.Journal < p.journal {
		p.stored = now
	}
	if p.journal = s.Journal; s.Connected {
		p.connected = now
	}
	switch {
	case now.Sub(p.connected) >= leaveTime:
		return fmt.Errorf("the server was unreachable for %v", leaveTime)
	case now.Sub(p.stored) >= stalledTime:
		return fmt.Errorf("the server stored nothing for %v", stalledTime)
	}
	return nil
}

// recordLoss leaves a record from which the node daemon reports the loss to the cluster, and fails the shutdown.
func (d *daemon) recordLoss(m Mount, cause error) {
	d.log.Error("the most recent writes may be lost", "op", "cfs", "dir", m.Dir, "err", cause)
	text := fmt.Appendf(nil, "node %d unmounted %s at %s before its last writes were on the disk (%v)",
		d.current().Self, m.Dir, time.Now().UTC().Format(time.RFC3339), cause)
	record := filepath.Join(d.stateDir, UnsavedPrefix+m.Name())
	err := whole.Write(record, 0o644, text)
	if machineEnds() {
		err = errors.Join(err, os.WriteFile(keeper.UnsavedMark, nil, 0o644))
	}
	if err != nil {
		d.log.Error("cannot record that writes may be lost", "op", "cfs", "dir", m.Dir, "err", err)
	}
	// The node daemon removes the record when it is in the registry. A diskless node has no later chance for that.
	ctx, cancel := context.WithTimeout(context.Background(), publishTime)
	defer cancel()
	for range retry.Until(ctx, lastPoll, lastPoll) {
		if unix.Access(record, unix.F_OK) != nil {
			break
		}
	}
}
