package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/synchook"
	"ssi/internal/fuse"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

const (
	// storedSyncHook starts the names of the sync hook's two files in the file descriptor store.
	storedSyncHook = ".sync"
	// flushPoll is the longest time for which Flush misses a change of the state that it waits for.
	flushPoll = 20 * time.Millisecond
	// callerPoll is the interval at which the sync hook checks that syncfs(2) is waiting for an absent node.
	callerPoll = 250 * time.Millisecond
	// The flags and the handle of the files that writeMapped opens. Other handles are request numbers, which are even.
	flushFlags  = unix.O_RDONLY | unix.O_NONBLOCK | unix.O_NOATIME
	flushHandle = 1
)

// syncState is the state behind sync(2) and syncfs(2).
type syncState struct {
	syncHook      *synchook.Hook // nil without Config.HookSync
	failure       savedFailure
	diskLossID    uint64 // the last loss that the server has reported for the file system
	firstServer   uint32 // the first to serve this mount; see rpc.InheritedLossID
	lastDirSyncer dirSyncer
	committer     uint32 // the thread that has synced a new file and not yet created another; 0 if none
}

type savedDiskLoss struct {
	ID          uint64
	FirstServer uint32
}

// Failure describes a change that was lost or has failed after it was acknowledged. The zero value means none.
type Failure struct {
	At    time.Duration `json:"at"` // a sys.Boottime
	Errno uint32        `json:"errno"`
}

// savedFailure is the latest Failure.
type savedFailure struct {
	Failure
	Reported bool    // by Syncfs
	Own      Failure // the latest of this node's own changes
}

func (f *savedFailure) unreported() bool { return f.Errno != 0 && !f.Reported }

func (c *Client) recordFailure(e unix.Errno) {
	f := Failure{sys.Boottime(), uint32(e)}
	c.failure = savedFailure{Failure: f, Own: f}
	c.saveFailure()
}

func (c *Client) saveFailure() { c.saveState(stateKey(keyFailure, 0, ""), wire.Append(nil, c.failure)) }

// noteDiskLoss records a new loss in the reply to Sync or Ready, or in the news of a checkpoint.
func (c *Client) noteDiskLoss(reply *rpc.Reply) {
	if reply.Count != 0 && reply.Count != c.diskLossID && !rpc.InheritedBy(reply.Count, c.firstServer) {
		e := cmp.Or(reply.Errno, unix.EIO)
		if c.failure.unreported() { // it is more specific, and probably the same loss
			e = unix.Errno(c.failure.Errno)
		}
		c.failure.Failure, c.failure.Reported = Failure{sys.Boottime(), uint32(e)}, false
		c.saveFailure()
		c.setDiskLoss(reply.Count)
	}
}

func (c *Client) setDiskLoss(id uint64) {
	c.diskLossID = id
	c.saveState(stateKey(keyDiskLoss, 0, ""), wire.Append(nil, savedDiskLoss{id, c.firstServer}))
}

// LastFailure returns the latest Failure of this node's changes, even if Syncfs has reported it. It omits the losses
// that the server reports: their time is unknown, and each node learns of them itself.
func (c *Client) LastFailure() Failure {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failure.Own
}

// Flush returns when everything that programs on this node have written so far, also through mappings, is on the
// server's disk. It waits for an unreachable server only if this node has such data.
func (c *Client) Flush(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.flushLocked(ctx)
}

func (c *Client) flushLocked(ctx context.Context) error {
	err := c.collectPages(ctx)
	if err == nil {
		c.endChanges()
		err = c.awaitStable(ctx)
	}
	if err != nil {
		return fmt.Errorf("sync %s: %w", c.config.Name, err)
	}
	return nil
}

// Syncfs is Flush, but also reports, once, a change that was lost or has failed after it was acknowledged. Unless it
// knows of one, it waits for the server, and for the nodes that may have died with changes.
func (c *Client) Syncfs(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.syncfs(ctx, func() bool { return true })
	if !c.stopped() {
		c.saveFailure()
	}
	return err
}

// hookSyncfs is Syncfs for the sync hook. That also runs for sync(2) and periodic write-back, which report nothing and
// so need not wait for absent nodes.
func (c *Client) hookSyncfs(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.saveFailure() // only now is it certain that the kernel has the previous result
	checked, found := time.Now(), true
	inSyncfs := func(tid uint32) bool { return c.stack(tid).has("sys_syncfs") }
	return c.syncfs(ctx, func() bool {
		if found && time.Since(checked) > callerPoll && c.stacksUsable.Load() {
			c.unlocked(func() { found = slices.ContainsFunc(c.allThreads(), inSyncfs) })
			checked = time.Now()
		}
		return found
	})
}

// syncfs implements Syncfs, but does not save that it has reported a failure. It waits for news of losses only while
// wanted returns true.
func (c *Client) syncfs(ctx context.Context, wanted func() bool) (err error) {
	needless := func() bool { return c.failure.unreported() || !wanted() }
	for done := false; !done; {
		if err := c.waitUntil(ctx, func() bool { return c.serving || needless() }); err != nil {
			return fmt.Errorf("sync %s: %w", c.config.Name, err)
		}
		conn := c.conn
		if err := c.rollCall(ctx, needless); err != nil {
			return fmt.Errorf("sync %s: %w", c.config.Name, err)
		}
		if err = c.flushLocked(ctx); err != nil && !errors.As(err, new(unix.Errno)) {
			return err
		}
		done = err != nil || c.conn == conn || needless()
	}
	if err := c.purgeAll(ctx); err != nil {
		return fmt.Errorf("sync %s: %w", c.config.Name, err)
	}
	if c.failure.unreported() {
		c.failure.Reported = true
		return fmt.Errorf("sync %s: an earlier write has failed: %w", c.config.Name, unix.Errno(c.failure.Errno))
	}
	return err
}

// rollCall waits until the server has evicted the nodes that have died with changes, or until needless returns true.
func (c *Client) rollCall(ctx context.Context, needless func() bool) error {
	if !c.serving || !c.features.Has(rpc.Losses) {
		return nil
	}
	var reply *rpc.Reply
	c.startCall(&rpc.Request{Op: rpc.RollCall}, func(r *rpc.Reply) {
		reply = r
		c.changed.wake()
	})
	c.flushSoon()
	err := c.waitUntil(ctx, func() bool { return reply != nil || needless() })
	if reply != nil && reply.Errno != 0 && reply.Errno != errRestart {
		return reply.Errno
	}
	return err
}

// collectPages moves the kernel's dirty pages into the log.
func (c *Client) collectPages(ctx context.Context) error {
	writable := map[*inode]bool{}
	for _, o := range c.opens {
		if n := o.inode; n.mayHaveDirtyPages() {
			writable[n] = true
		}
	}
	done := len(writable) == 0
	c.goLocked(func() {
		for n := range writable {
			c.collectPagesOf(n)
		}
		done = true
		c.changed.wake()
	})
	return c.waitUntil(ctx, func() bool { return done })
}

// collectPagesOf is collectPages for one file. It releases Client.mu.
func (c *Client) collectPagesOf(n *inode) {
	if n.wb != nil {
		c.writeBack(n.wb)
	} else if n.hasPages || n.revoking {
		c.writeMapped(n)
	}
}

// writeMapped makes the kernel write the dirty pages of a file in the main mount. It uses fsync(2), which unlike an
// invalidation keeps the pages cached. It releases Client.mu.
func (c *Client) writeMapped(n *inode) {
	synced := false
	c.withInodeFD(n, func(path int) {
		if fd, err := unix.Open("/proc/self/fd/"+strconv.Itoa(path), flushFlags|unix.O_CLOEXEC, 0); err == nil {
			synced = errors.Join(unix.Fsync(fd), unix.Close(fd)) == nil
		}
	})
	if !synced { // for example, a program holds a lease on the file
		c.invalidatePages(n, 0, 0)
		c.drain(n)
	}
}

// answerWriteMapped answers r and returns true if writeMapped has caused it.
func (c *Client) answerWriteMapped(r *fuse.Request) bool {
	switch {
	case (r.Op == fuse.Fsync || r.Op == fuse.Release) && r.CloseIn().Handle == flushHandle:
		r.Error(0)
		return true
	case r.Op == fuse.Open && r.OpenIn().Flags&flushFlags == flushFlags:
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.ownThreads[r.PID] {
			r.Opened(fuse.Opened{Handle: flushHandle, How: fuse.OpenDirect | fuse.OpenKeepCache | fuse.OpenNoFlush})
			return true
		}
	}
	return false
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
		if err := c.waitUntil(ctx, func() bool { return c.conn != nil || stable() }); err != nil || c.conn == nil {
			return err
		}
		var reply *rpc.Reply
		c.startCall(&rpc.Request{Op: rpc.Sync}, func(r *rpc.Reply) {
			reply = r
			c.noteDiskLoss(r)
			c.changed.wake()
		})
		c.flushSoon()
		if err := c.waitUntil(ctx, func() bool { return reply != nil || c.conn == nil && stable() }); err != nil {
			return err
		}
		if reply != nil && reply.Errno != 0 && reply.Errno != errRestart {
			return reply.Errno
		}
		if stable() {
			return nil
		}
		c.sleep(ctx.Done(), time.After(flushPoll))
	}
}

// waitUntil waits for a condition that Client.mu guards.
func (c *Client) waitUntil(ctx context.Context, met func() bool) error {
	for !met() {
		if c.stopped() {
			return context.Canceled
		} else if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		c.sleep(c.changed.next(), time.After(flushPoll))
	}
	return nil
}

// newSyncHook creates the hook through which the kernel makes all nodes flush.
func (c *Client) newSyncHook() *synchook.Hook {
	flush := func(ctx context.Context) error { return errors.Join(c.config.FlushPeers(ctx), c.hookSyncfs(ctx)) }
	return synchook.New(synchook.Config{Log: c.config.Log, Flush: flush, Pin: func(name string, f *os.File) error {
		return c.config.Keeper.Put(c.config.Name+storedSyncHook+name, f)
	}})
}

// handleMainMount answers a request of the main mount.
func (c *Client) handleMainMount(r *fuse.Request) {
	if (c.syncHook == nil || !c.syncHook.Handle(r)) && !c.answerWriteMapped(r) {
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

// flushForUmount flushes if the caller of a statfs(2) is umount(8), whose unmount cannot be caught in a service. That
// program either looks the mount up and runs the helper umount.fuse.cfs, or takes a shortcut by statfs and does not.
func (q *request) flushForUmount() unix.Errno {
	if !q.callerIs("umount") {
		return 0
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	q.goLocked(func() {
		defer cancel()
		if q.collectPages(ctx) == nil {
			_ = q.awaitStable(ctx) // as on Linux, a failing disk can be unmounted
		}
	})
	return q.wait(ctx.Done())
}
