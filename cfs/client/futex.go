package client

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/futex"
	"ssi/internal/sys"
)

// This file implements futexes in mapped files; see package futex. The client reads futex words under a read token,
// with which the kernel gets no pages of such a file (inode.exclusive). All nodes can therefore hold that token while
// their waiters sleep.

// futexState tracks the files that are polled for futex waiters.
type futexState struct {
	watcher       *futex.Watcher
	futexFiles    map[*inode]time.Time // the polled files, and when each lost its token
	lastTokenLoss time.Time
	wakeFailed    bool // the last wake-up failed, and the failure was logged

	mutexSearches  int  // the running searches of killMutexOwners
	mutexSearchDue bool // an earlier process did not finish its search
}

// watchFutexes starts polling for futex waiters in a file that has lost its token, since other nodes may now write to
// it.
func (c *Client) watchFutexes(n *inode) {
	if n.mapped = n.mappers > 0 && (n.mapped || n.hasPages); n.mapped && c.config.Wake != nil {
		c.lastTokenLoss = time.Now()
		c.futexFiles[n] = c.lastTokenLoss
		c.watcher.Doubt()
	}
}

// wakeFutexWaiters wakes the waiters whose futex words have changed. It reports whether any file still needs polling.
func (c *Client) wakeFutexWaiters(ctx context.Context) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	began, changed := time.Now(), c.lastTokenLoss
	inodes, files := map[*inode]sys.FileID{}, map[sys.FileID]bool{}
	for _, n := range slices.Collect(maps.Keys(c.futexFiles)) {
		c.withInodeFD(n, func(fd int) { // a restarted client has no attributes without a token
			if file, err := futex.FileOf(fd); err == nil {
				inodes[n], files[file] = file, true
			}
		})
	}
	waiters := map[sys.FileID][]futex.Waiter{}
	if len(files) > 0 {
		c.unlocked(func() {
			for _, w := range c.watcher.Waiters(files, changed) {
				waiters[w.File] = append(waiters[w.File], w)
			}
		})
	}
	for n, file := range inodes { // Btrfs subvolumes repeat inode numbers
		matching := waiters[file]
		if matching == nil {
			continue
		}
		var err error
		offsets := c.changedWords(ctx, n, matching)
		if n.damaged || n.traits&rpc.Damaged != 0 {
			// FUTEX_WAKE needs the page. The waiters would sleep forever, and keep the file damaged for all nodes.
			for _, w := range matching {
				_ = unix.Kill(w.TID, unix.SIGBUS) // fails only if the thread has exited
			}
			continue
		}
		for _, offset := range offsets { // no token is pinned here, because the kernel reads these pages
			c.withInodeFD(n, func(fd int) {
				err = cmp.Or(err, c.config.Wake(ctx, futex.Word{PID: os.Getpid(), FD: fd, File: file, Offset: offset}))
			})
			c.watcher.Woke()
		}
		if err != nil && !c.wakeFailed && ctx.Err() == nil {
			c.config.Log.Warn("cannot wake futex waiters in a file; retrying", "op", "cfs", "mount", c.config.Name,
				"name", n.path(), "err", err)
		}
		if c.wakeFailed = err != nil; c.wakeFailed {
			c.futexFiles[n] = time.Now()
		}
	}
	maps.DeleteFunc(c.futexFiles, func(n *inode, since time.Time) bool {
		return n.mappers == 0 || began.Sub(since) > futex.WatchTime
	})
	return len(c.futexFiles) > 0
}

// changedWords returns the offsets of the futex words that differ on the server from what their waiters expect, or
// that cannot be read. A change that is not yet written back was made by a local process, which wakes the waiters
// itself.
func (c *Client) changedWords(ctx context.Context, n *inode, waiters []futex.Waiter) (offsets []uint64) {
	held, unpin := c.awaitToken(n, token.Read)
	defer unpin()
	words := map[uint64][]byte{}
	for _, w := range waiters {
		if _, read := words[w.Offset]; held && !read {
			r := &rpc.Request{Op: rpc.Read, File: n.handle, Offset: w.Offset, Length: 4}
			c.unlocked(func() {
				if reply, err := c.callContext(ctx, "read a futex word in", r); err == nil {
					words[w.Offset] = reply.Data
				}
			})
		}
		if word := words[w.Offset]; len(word) < 4 || binary.NativeEndian.Uint32(word) != w.Value {
			offsets = append(offsets, w.Offset)
		}
	}
	slices.Sort(offsets)
	return slices.Compact(offsets)
}

// awaitToken acquires a token for n if necessary, and reports whether it is held. A later loss of the token calls
// watchFutexes.
func (c *Client) awaitToken(n *inode, mode token.Mode) (held bool, unpin func()) {
	q := &request{Client: c}
	if n.token >= mode {
		return true, q.unpin
	}
	if !n.acquiring && !n.revoking {
		c.acquire(n, mode, 0)
		c.flushSoon()
	}
	w := &waiter{mode: mode, done: make(chan struct{})}
	n.waiters = append(n.waiters, w)
	if c.sleep(w.done, nil) && w.pinned {
		q.pinned = []*inode{n}
	}
	return w.pinned, q.unpin
}
