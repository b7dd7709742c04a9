package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"go.etcd.io/raft/v3"
	"golang.org/x/sys/unix"

	"ssi/cluster/core"
	"ssi/cluster/raftlog"
	"ssi/internal/errno"
)

// fullPause is how often a write to a full disk is tried again.
const fullPause = 250 * time.Millisecond

// save writes what must be on disk before anything follows from it.
func (c *Cluster) save(ctx context.Context, out *core.Output) error {
	if c.disk == nil || out.HardState == nil && len(out.Entries) == 0 && out.Snapshot == nil {
		return nil
	}
	return c.patiently(ctx, "write the cluster's log", func() error {
		return c.disk.Save(out.HardState, out.Entries, out.Snapshot, out.MustSync)
	})
}

// replacedTime is how long a daemon whose machine was made another node waits to be ended.
const replacedTime = 10 * time.Second

// errReplaced reports that the state directory no longer belongs to the running node.
var errReplaced = errors.New("this node's files are missing")

// checkFiles returns errReplaced if a command has moved this node's files away.
func (c *Cluster) checkFiles() error {
	if now, err := ReadIdentity(c.cfg.Dir); err != nil || now.ID != c.ident.ID || now.Node != c.ident.Node {
		return errReplaced
	}
	return nil
}

// createDisk creates the log of a node that is to become a voter. If the machine has become another node, which must
// not find this log, createDisk waits for the daemon to be stopped instead (see Replaced).
func (c *Cluster) createDisk(ctx context.Context, r *core.NewRaft) error {
	dir, ident := filepath.Join(c.cfg.Dir, dirRaft), c.diskIdentity(r.RaftID, r.Recovery)
	err := c.patiently(ctx, "create the cluster's log", func() error {
		unlock, err := lockState(c.cfg.Dir)
		if err != nil {
			return errors.Join(err, c.checkFiles())
		}
		defer unlock()
		if err = c.checkFiles(); err == nil {
			c.disk, err = raftlog.Create(dir, ident, r.Snapshot, c.log)
		}
		return err
	})
	if !errors.Is(err, errReplaced) {
		return err
	}
	if pause(ctx, replacedTime); ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%w: %w from %s", ErrRestart, errReplaced, c.cfg.Dir)
}

// patiently does what needs the disk. While that is full it waits for room:
// nothing acknowledged is lost, and the node is fenced meanwhile because it
// cannot renew its lease. After any other failure nobody knows what the disk
// holds, and the daemon must not go on.
func (c *Cluster) patiently(ctx context.Context, what string, write func() error) error {
	c.diskBusy.Store(true)
	defer c.diskBusy.Store(false)
	for tries := 0; ; tries++ {
		err := write()
		switch {
		case err == nil && tries > 0:
			c.log.Info("the disk has free space again", "path", c.cfg.Dir)
			return nil
		case err == nil:
			return nil
		case !isFull(err) || ctx.Err() != nil:
			return fmt.Errorf("%s: %w", what, err)
		case tries == 0:
			c.log.Error("the disk is full, so this node cannot vote: free some space",
				"path", c.cfg.Dir, "err", err)
			c.fence.stuck("the disk under " + c.cfg.Dir + " is full: free some space")
		}
		pause(ctx, fullPause)
	}
}

// isFull reports whether an error will pass when somebody makes room.
func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// compact writes a snapshot and shortens the log, beside the loop: it may take
// as long as the disk likes. If one is being written already, the next one will
// do. A failure costs space only, and is tried again with the next snapshot.
func (c *Cluster) compact(job *core.Compact) {
	select {
	case c.snapshots <- struct{}{}:
	default:
		return
	}
	disk := c.disk
	c.compacting.Go(func() {
		defer func() { <-c.snapshots }()
		if err := writeSnapshot(disk, job); err != nil {
			c.log.Error("compact the cluster's log", "path", c.cfg.Dir, "err", err)
		}
	})
}

// Snapshot stores the applied state, so that the next daemon does not replay the log up to here. It does nothing on a
// node without a log.
func (c *Cluster) Snapshot(ctx context.Context) error {
	select {
	case c.snapshots <- struct{}{}:
	case <-ctx.Done():
		return errno.New(errno.Timeout, "snapshot", c.self, "another is being written: %w", context.Cause(ctx))
	}
	done := make(chan error, 1)
	finish := func(err error) {
		<-c.snapshots
		done <- err
	}
	if err := c.run(ctx, func() {
		job, err := c.core.Compaction()
		if disk := c.disk; job != nil && disk != nil {
			c.compacting.Go(func() { finish(writeSnapshot(disk, job)) })
		} else {
			finish(err)
		}
	}); err != nil {
		finish(err)
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return errno.New(errno.Timeout, "snapshot", c.self, "%w", context.Cause(ctx))
	}
}

func writeSnapshot(disk *raftlog.Log, job *core.Compact) error {
	err := disk.TakeSnapshot(job.Index, job.ConfState, job.Data)
	if errors.Is(err, raft.ErrSnapOutOfDate) { // the disk already has this state or a later one
		return nil
	} else if err == nil && job.Keep > 1 {
		err = disk.Compact(job.Keep - 1)
	}
	return err
}

// dropDisk removes the log of a node that votes no more.
func (c *Cluster) dropDisk() error {
	if c.disk == nil {
		return nil
	}
	c.compacting.Wait()
	disk := c.disk
	c.disk = nil
	return disk.Remove()
}
