package cfsd

import (
	"context"
	"errors"
	"maps"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"ssi/cfs/synchook"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	// maxFlushes is how many calls of Control.Flush for one name use the daemon's socket at a time.
	maxFlushes = 4
	// listenerSuffix ends the name of the sync listener's mount point.
	listenerSuffix = ".sync"
)

// syncParams selects what methodSync does. The zero value is Control.Sync.
type syncParams struct {
	Flush bool   `json:"flush,omitempty"`
	Name  string `json:"name,omitempty"`
	Peer  bool   `json:"peer,omitempty"` // see Control.FlushForPeer
}

type syncResult struct {
	Done  bool       `json:"done"` // an earlier version, which ignores syncParams, never sets it
	Errno unix.Errno `json:"errno,omitempty"`
}

// Sync returns when the disks that this node serves have all that its own client was given.
func (c *Control) Sync(ctx context.Context) error { return call(ctx, methodSync, nil, nil) }

// Flush does this node's part of syncfs(2) for the file system with this name, or of sync(2) if the name is empty. It
// waits for the servers, and for a daemon that restarts, until ctx ends.
func (c *Control) Flush(ctx context.Context, name string) error {
	return c.flush(ctx, syncParams{Flush: true, Name: name})
}

// FlushForPeer is Flush for a caller on another node. It succeeds if this node does not have the file system, and
// leaves the errors of earlier writes for a local caller.
func (c *Control) FlushForPeer(ctx context.Context, name string) error {
	if _, known := c.Plan().Mount(name); !known && name != "" {
		return nil
	}
	return c.flush(ctx, syncParams{Flush: true, Name: name, Peer: true})
}

func (c *Control) flush(ctx context.Context, p syncParams) error {
	if !c.runs() {
		return nil
	}
	slots := c.flushSlots(p.Name)
	if err := slots.Acquire(ctx, 1); err != nil {
		return err
	}
	defer slots.Release(1)
	for range retry.Until(ctx, firstPoll, lastPoll) {
		if done, err := askSync(ctx, socket, methodSync, p); done {
			return err
		}
	}
	return context.Cause(ctx)
}

// flushSlots returns the limit for one name, so that an absent server does not delay other file systems.
func (c *Control) flushSlots(name string) *semaphore.Weighted {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.flushes, func(name string, _ *semaphore.Weighted) bool {
		_, known := c.plan.Mount(name)
		return !known && name != ""
	})
	if c.flushes[name] == nil {
		c.flushes[name] = semaphore.NewWeighted(maxFlushes)
	}
	return c.flushes[name]
}

func (d *daemon) sync(ctx context.Context, p syncParams) (err error) {
	_, mounts := d.running()
	switch m := mounts[p.Name]; {
	case !p.Flush:
		ctx, cancel := context.WithTimeout(ctx, api.AnswerTime)
		defer cancel()
		for _, m := range mounts {
			if planned, _ := d.current().Mount(m.Name()); planned.Disk != "" {
				err = errors.Join(err, m.client.Sync(ctx))
			}
		}
		return err
	case p.Name == "":
		return d.flushAll(ctx)
	case m == nil && p.Peer:
		return nil
	case m == nil:
		return unix.ENOTCONN
	case p.Peer:
		return m.client.Flush(ctx)
	default:
		return m.client.Syncfs(ctx)
	}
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
			d.log.Error("sync will not wait for CFS servers; use `sync -f`", "op", "sync", "err", err)
		}
	}
}

// serveListener has PID 1 keep the listener across a restart of this daemon, but only after a trial: a return to a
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
			if d.flushPeers(ctx, "") == nil && d.flushAll(ctx) == nil {
				return
			}
		}
	})
	// The next daemon is known to adopt the listener if it is this program and has the same root.
	_, planned := d.current().Mount(root.Name())
	restarts := ctx.Err() != nil && planned && !machineEnds() && keeper.Runs(os.Getpid(), keeper.Exe())
	cancel()
	if err = errors.Join(err, keeping.Wait()); err != nil || !restarts {
		err = errors.Join(err, d.keep.Drop(name))
	}
	return errors.Join(err, l.Close())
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
