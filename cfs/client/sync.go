package client

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/synchook"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// keptSyncHook starts the names of the two files that the keeper holds for the sync hook.
	keptSyncHook = ".sync"
	// flushPoll is the longest time for which Flush misses a change of the state that it waits for.
	flushPoll = 20 * time.Millisecond
)

// durability is the state behind sync(2) and syncfs(2).
type durability struct {
	syncHook   *synchook.Hook // nil without Config.HookSync
	writeError unix.Errno     // of a change that was lost or has failed since the last Syncfs
}

// Flush returns when everything that programs on this node have written so far, also through mappings, is on the
// server's disk. It waits for an unreachable server only if this node has such data.
func (c *Client) Flush(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.collectPages(ctx)
	if err == nil {
		err = c.awaitStable(ctx)
	}
	if err != nil {
		return fmt.Errorf("sync %s: %w", c.config.Name, err)
	}
	return nil
}

// Syncfs is Flush, but also reports, once, a change that was lost or has failed after it was acknowledged.
func (c *Client) Syncfs(ctx context.Context) error {
	if err := c.Flush(ctx); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.writeError; e != 0 {
		c.writeError = 0
		return fmt.Errorf("sync %s: an earlier write has failed: %w", c.config.Name, e)
	}
	return nil
}

// collectPages moves the kernel's dirty pages into the log.
func (c *Client) collectPages(ctx context.Context) error {
	writable := map[*node]bool{}
	for _, o := range c.opens {
		if n := o.node; n.exclusive() && n.token == token.Write {
			writable[n] = true
		}
	}
	done := len(writable) == 0
	c.start(func() {
		for n := range writable {
			if n.twin != nil {
				c.writeBack(n.twin)
			} else if n.paged {
				c.invalidatePages(n, 0, 0)
				c.drain(n)
			}
		}
		done = true
		c.changed.wake()
	})
	if err := c.until(ctx, func() bool { return done }); err != nil {
		return err
	}
	var blocked []*request // write-backs that wait for room in the log
	for q := range c.waiting {
		if q.Op == fuse.Write && q.IO().How&fuse.WriteCache != 0 {
			blocked = append(blocked, q)
		}
	}
	for _, q := range blocked {
		if err := c.until(ctx, func() bool { _, waits := c.waiting[q]; return !waits }); err != nil {
			return err
		}
	}
	return nil
}

// awaitStable requests checkpoints until the server's disk has all changes that are in the log now. One reply is not
// proof: a server that is recovering, or has lost its disk, skips the checkpoint.
func (c *Client) awaitStable(ctx context.Context) error {
	var last *change
	if len(c.unstable) > 0 {
		last = c.unstable[len(c.unstable)-1]
	}
	stable := func() bool { return last == nil || last.stamp <= c.stable }
	for {
		if err := c.until(ctx, func() bool { return c.conn != nil || stable() }); err != nil || c.conn == nil {
			return err
		}
		var reply *rpc.Reply
		c.begin(&rpc.Request{Op: rpc.Sync}, func(r *rpc.Reply) { reply = r; c.changed.wake() })
		c.flushSoon()
		if err := c.until(ctx, func() bool { return reply != nil || c.conn == nil && stable() }); err != nil {
			return err
		}
		if reply != nil && reply.Errno != 0 && reply.Errno != again {
			return reply.Errno
		}
		if stable() {
			return nil
		}
		c.sleep(ctx.Done(), time.After(flushPoll))
	}
}

// until waits for a condition that Client.mu guards.
func (c *Client) until(ctx context.Context, met func() bool) error {
	for !met() {
		if c.over() {
			return context.Canceled
		} else if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		c.sleep(c.changed.next(), time.After(flushPoll))
	}
	return nil
}

// newSyncHook creates the hook through which the kernel calls Syncfs.
func (c *Client) newSyncHook() *synchook.Hook {
	return synchook.New(synchook.Config{Log: c.config.Log, Flush: c.Syncfs, Pin: func(name string, f *os.File) error {
		return c.config.Keeper.Put(c.config.Name+keptSyncHook+name, f)
	}})
}

// handleFirst answers a request of the first mount.
func (c *Client) handleFirst(r *fuse.Request) {
	if c.syncHook == nil || !c.syncHook.Handle(r) {
		c.handle(r)
	}
}

// NeedsSyncListener reports whether sync(2) reaches this client only through a synchook.Listener. Call it before Run.
func (c *Client) NeedsSyncListener() bool {
	return c.syncHook != nil && synchook.NeedsListener(c.kernel.Terms())
}

// RemoveSyncHook ends the effect of Config.HookSync before the mount goes away. If failed is set, waiting calls of
// syncfs(2) fail.
func (c *Client) RemoveSyncHook(failed bool) error {
	if c.syncHook == nil {
		return nil
	}
	return c.syncHook.Remove(failed)
}
