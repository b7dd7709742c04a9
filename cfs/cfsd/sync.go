package cfsd

import (
	"context"
	"errors"
	"maps"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"ssi/cfs/client"
	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// maxFlushes is how many calls of Control.Flush for one name use the daemon's socket at a time.
const maxFlushes = 4

// syncParams selects what methodSync does. The zero value is Control.Sync.
type syncParams struct {
	Flush  bool   `json:"flush,omitempty"`
	Name   string `json:"name,omitempty"`
	Peer   bool   `json:"peer,omitempty"`   // see Control.FlushForPeer
	Recall bool   `json:"recall,omitempty"` // see Control.Recall
}

type syncResult struct {
	Done    bool       `json:"done"` // an earlier version, which ignores syncParams, never sets it
	Errno   unix.Errno `json:"errno,omitempty"`
	Failure Failure    `json:"failure,omitzero"`
}

// Failure is the latest failed write of a node to a file system.
type Failure struct {
	client.Failure
	Age time.Duration `json:"age"`
}

// Sync returns when the disks that this node serves have all that its own client was given.
func (c *Control) Sync(ctx context.Context) error { return call(ctx, methodSync, nil, nil) }

// Flush does this node's part of syncfs(2) for the file system with this name, or of sync(2) if the name is empty. It
// waits for the servers, and for a daemon that restarts, until ctx ends.
func (c *Control) Flush(ctx context.Context, name string) error {
	_, err := c.flush(ctx, syncParams{Flush: true, Name: name})
	return err
}

// FlushForPeer is Flush for a caller on another node. It succeeds if this node does not have the file system. An
// earlier failed write is not an error, but is returned to every caller; see UnreportedFailure.
func (c *Control) FlushForPeer(ctx context.Context, name string) (Failure, error) {
	if _, known := c.Plan().Mount(name); !known && name != "" {
		return Failure{}, nil
	}
	return c.flush(ctx, syncParams{Flush: true, Name: name, Peer: true})
}

func (c *Control) flush(ctx context.Context, p syncParams) (Failure, error) {
	if !c.runs() {
		return Failure{}, nil
	}
	slots := c.flushSlots(p.Name)
	if err := slots.Acquire(ctx, 1); err != nil {
		return Failure{}, err
	}
	defer slots.Release(1)
	for range retry.Until(ctx, firstPoll, lastPoll) {
		if result, err := askSync(ctx, socket, methodSync, p); result.Done {
			return result.Failure, err
		}
	}
	return Failure{}, context.Cause(ctx)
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

// serveSync serves methodSync.
func (d *daemon) serveSync(ctx context.Context, p syncParams) (f Failure, err error) {
	err = d.sync(ctx, p)
	if _, mounts := d.running(); mounts[p.Name] != nil {
		f.Failure = mounts[p.Name].client.LastFailure()
		f.Age = sys.Boottime() - f.At
	}
	return f, err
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
	case p.Recall:
		return d.recall(ctx, p.Name)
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
