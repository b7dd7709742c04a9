package cfsd

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/synchook"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	// maxFlushes is how many calls of Control.Flush use the daemon's socket at a time.
	maxFlushes = 16
	// listenerSuffix ends the name of the sync listener's mount point.
	listenerSuffix = ".sync"
)

// syncParams selects what methodSync does. The zero value is Control.Sync.
type syncParams struct {
	Flush bool   `json:"flush,omitempty"`
	Name  string `json:"name,omitempty"`
}

type syncResult struct {
	Done  bool       `json:"done"` // an earlier version, which ignores syncParams, never sets it
	Errno unix.Errno `json:"errno,omitempty"`
}

// Sync returns when the disks that this node serves have all that its own client was given.
func (c *Control) Sync(ctx context.Context) error { return call(ctx, methodSync, nil, nil) }

// Flush does the work of syncfs(2) for the file system with this name, or of sync(2) if the name is empty. It waits
// for the servers, and for a daemon that restarts, until ctx ends.
func (c *Control) Flush(ctx context.Context, name string) error {
	if !c.runs() {
		return nil
	}
	for range retry.Until(ctx, firstPoll, lastPoll) {
		if err := c.flushes.Acquire(ctx, 1); err != nil {
			return err
		}
		var result syncResult
		err := call(ctx, methodSync, syncParams{Flush: true, Name: name}, &result)
		c.flushes.Release(1)
		if err == nil && result.Errno != 0 {
			return result.Errno
		} else if err == nil && result.Done {
			return nil
		}
	}
	return context.Cause(ctx)
}

func (d *daemon) sync(ctx context.Context, c *api.Call) error {
	var p syncParams
	err := c.Params(&p)
	if err != nil {
		return err
	}
	_, mounts := d.running()
	switch m := mounts[p.Name]; {
	case !p.Flush:
		for _, m := range mounts {
			if planned, _ := d.current().Mount(m.Name()); planned.Disk != "" {
				err = errors.Join(err, m.client.Sync(ctx))
			}
		}
		return err
	case p.Name == "":
		err = d.flushAll(ctx)
	case m == nil:
		err = unix.ENOTCONN
	default:
		err = m.client.Syncfs(ctx)
	}
	result := syncResult{Done: true}
	if err != nil && !errors.As(err, &result.Errno) {
		return err
	}
	return c.Reply(result)
}

// flushAll does the work of sync(2). That call cannot report a failing disk, so flushAll fails only if it was
// interrupted.
func (d *daemon) flushAll(ctx context.Context) error {
	_, mounts := d.running()
	var all errgroup.Group
	for _, m := range mounts {
		all.Go(func() error {
			if err := m.client.Flush(ctx); !errors.As(err, new(unix.Errno)) {
				return err
			}
			return nil
		})
	}
	return all.Wait()
}

// listenForSync serves the node's sync listener until ctx ends. The listener lives as long as the root's client.
func (d *daemon) listenForSync(ctx context.Context, root Mount) {
	if _, err := d.followNow(ctx, struct{}{}); err != nil { // a restarted daemon must have all its clients first
		return
	}
	for pause := range retry.Until(ctx, time.Second, time.Minute) {
		if err := d.serveListener(ctx, root); err != nil && pause > 2*time.Second { // the loop driver may be loading
			d.log.Error("sync does not wait for the servers of CFS; use `sync -f`", "op", "sync", "err", err)
		}
	}
}

// serveListener has PID 1 keep the listener across a crash of this daemon, but only after a trial: a return to a
// version without a listener would leave sync(2) waiting for ever.
func (d *daemon) serveListener(ctx context.Context, root Mount) error {
	const name = keeper.CFSSyncListener
	l, err := d.openListener(root.Path() + listenerSuffix)
	if err != nil {
		return errors.Join(err, d.keep.Drop(name))
	}
	ctx, cancel := context.WithCancel(ctx)
	var keeping errgroup.Group
	keeping.Go(func() error {
		for range retry.Until(ctx, time.Second, time.Second) {
			if !onTrial() {
				return d.keep.Put(name, l.File())
			}
		}
		return nil
	})
	err = l.Serve(ctx, func(ctx context.Context) {
		for range retry.Until(ctx, firstPoll, lastPoll) {
			if d.flushAll(ctx) == nil {
				return
			}
		}
	})
	cancel()
	return errors.Join(err, keeping.Wait(), d.keep.Drop(name), l.Close())
}

func (d *daemon) openListener(dir string) (*synchook.Listener, error) {
	if kept, err := d.keep.Take(keeper.CFSSyncListener); err == nil {
		return synchook.AdoptListener(kept)
	}
	Detach(dir) // an earlier listener, whose connection is closed
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	return synchook.Listen(dir)
}

// onTrial reports whether an upgrade has started this daemon and can still return to the previous version.
func onTrial() bool {
	return os.Getenv(keeper.TrialEnv) == keeper.TrialOn && !keeper.Runs(os.Getppid(), "/proc/self/exe")
}
