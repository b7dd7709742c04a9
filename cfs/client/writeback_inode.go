package client

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// writeBackDelay is how long the kernel buffers data written to a write-back inode.
	writeBackDelay = time.Second
	// inodeLockTimeout is how long a revocation waits for the inode lock while the lock's holders may pass the I/O
	// barrier.
	inodeLockTimeout = 100 * time.Millisecond
	// overtakeDelay is how long a revocation waits for a write(2) that it may overtake.
	overtakeDelay = time.Second
	// barrierClosedBit is set in the mode of a write-back inode by each answer that closes its I/O barrier.
	barrierClosedBit = unix.S_IROTH
)

// writeBackInode is a file in the write-back mount.
//
// The kernel requests its attributes before each read(2) and write(2), unless they are cached. That request is the I/O
// barrier. The barrier is open, meaning that the attributes may be cached, only under a token and while the kernel has
// the correct size (writeback_size.go). Page faults send a Read, as in the main mount.
type writeBackInode struct {
	id          uint64
	path        *os.File // O_PATH; nil after a restart
	size        uint64   // the kernel's size once all pages are written back, or unknownSize
	barrierOpen bool     // the I/O barrier may be open
	sizeSynced  bool     // the kernel's size equals the file's, plus any data awaiting write-back
	oversized   bool     // the kernel's size may include a rejected write; ends with the token
	resizing    bool
	locksLost   bool              // one of its open files has lost its locks
	flushesDue  int               // remaining rounds of writeBackLater
	opening     map[uint32]uint64 // by thread ID, the main mount's open files that are about to open it

	buffered  bool   // a write(2) may end in the page cache, without a request
	bypass    bool   // requests may pass the barrier during a revocation
	admitted  uint64 // counts the requests that have passed the barrier
	overtaken int    // revocations that have overtaken a write(2) which still runs
}

func newWBInode(id, size uint64) *writeBackInode {
	return &writeBackInode{id: id, size: size, buffered: true, opening: map[uint32]uint64{}}
}

// dropWBInode makes the kernel forget a write-back inode and its pages.
func (c *Client) dropWBInode(wb *writeBackInode) {
	delete(c.wbMount.inodes, wb.id)
	path := wb.path
	wb.path = nil
	c.goLocked(func() {
		c.unlocked(func() {
			_, _ = path.Close(), c.wbMount.conn.InvalidateEntry(fuse.Root, strconv.FormatUint(wb.id, 10))
		})
	})
}

// unwritten reports whether nothing has been written to wb since its last writeBack. That sets the mtime to zero, and
// the kernel updates it before it copies the data of a write (fuse_cache_write_iter in fs/fuse/file.c). The call sends
// no request and takes no kernel lock. wb may be nil.
func (wb *writeBackInode) unwritten() bool {
	var x unix.Statx_t
	return wb != nil && wb.path != nil &&
		unix.Statx(int(wb.path.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MTIME, &x) == nil &&
		x.Mtime == unix.StatxTimestamp{}
}

// inodesWithWB returns the inodes that have a write-back inode.
func (c *Client) inodesWithWB() []*inode {
	if c.wbMount == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Collect(maps.Values(c.wbMount.inodes)), func(n *inode) bool { return n.wb == nil })
}

// writeBack makes the kernel write the dirty pages of wb, and closes the I/O barrier unless wb.barrierOpen is set.
// Setting the timestamps does both, under the lock that write(2) takes (fuse_do_setattr in fs/fuse/dir.c). It releases
// Client.mu. If the kernel keeps failing, the next fsync(2) or close(2) of the file reports EIO.
func (c *Client) writeBack(wb *writeBackInode) {
	var err error
	c.unlocked(func() {
		for range 3 { // an earlier write error, already in asyncErrors, aborts an attempt
			if err = unix.UtimesNano(c.wbMount.path(wb), make([]unix.Timespec, 2)); err == nil {
				return
			}
		}
	})
	if n := c.wbMount.inodes[wb.id]; err != nil && n != nil && n.wb == wb && !n.unseen && !c.stopped() {
		c.config.Log.Warn("cannot write back buffered data", "op", "cfs", "mount", c.config.Name, "err", err)
		c.failSyncs(unix.EIO, n.handle)
	}
}

// writeBack waits until the client has received all buffered writes to a file, before the request uses the file.
func (q *request) writeBack(n *inode) unix.Errno {
	wb := n.wb
	losing := q.Op == fuse.Fsync && n.lostPageDrops > 0 // the loss is recorded only when the pages arrive
	if wb == nil || n.writers == 0 || n.token != token.Write && !losing {
		return 0
	}
	done := make(chan struct{})
	q.goLocked(func() {
		q.Client.writeBack(wb)
		close(done)
	})
	return q.wait(done)
}

// writeBackAll starts writing back all write-back inodes. It closes the returned channel when it is done.
func (c *Client) writeBackAll() <-chan struct{} {
	done := make(chan struct{})
	c.goLocked(func() {
		for _, n := range c.inodesWithWB() {
			if n.wb != nil {
				c.writeBack(n.wb)
			}
		}
		close(done)
	})
	return done
}

// writeThroughAll is called when the disk is nearly full or the lease is ending. It collects the kernel's dirty pages
// while they can still be stored.
func (c *Client) writeThroughAll() {
	for _, n := range c.inodesWithWB() {
		c.invalidateWBAttr(n)
	}
	c.writeBackAll()
}

// writeBackLater schedules two write-backs when the I/O barrier opens. The second covers a write(2) that passed the
// barrier just before the first.
func (c *Client) writeBackLater(n *inode) {
	wb := n.wb
	scheduled := wb.flushesDue > 0
	if wb.flushesDue = 2; scheduled {
		return
	}
	c.goLocked(func() {
		for wb.flushesDue > 0 && !c.stopped() {
			c.sleep(nil, time.After(writeBackDelay))
			if wb.flushesDue--; n.wb != wb {
				return
			}
			if n.others&rpc.Open != 0 && n.token != token.None { // buffering resumes once other nodes close the file
				c.startCall(&rpc.Request{Op: rpc.Stat, File: n.handle}, n.noteOthers)
				c.flushSoon()
			}
			wb.barrierOpen = false
			c.writeBack(wb)
		}
	})
}

// invalidateWBAttr makes the next write(2) to a write-back inode stop at the I/O barrier. It takes no kernel lock.
func (c *Client) invalidateWBAttr(n *inode) {
	if n.wb != nil {
		_ = c.wbMount.conn.Invalidate(n.wb.id, false) // fails only when the mount is gone
	}
}

// closeBarrier makes the next read(2) stop at the I/O barrier too. An invalidation does not, because a read needs only
// the size, which the kernel owns (fuse_update_get_attr in fs/fuse/dir.c). The timeout must be replaced by an answer,
// and the kernel discards answers that race with a write. closeBarrier takes no kernel lock, and releases Client.mu.
func (c *Client) closeBarrier(n *inode) {
	wb := n.wb
	if wb == nil {
		return
	}
	wb.barrierOpen = false
	c.invalidateWBAttr(n) // the kernel discards the earlier answers that it has not applied yet
	c.unlocked(func() {
		c.poll(func() bool {
			var cached unix.Statx_t
			for _, how := range []int{unix.AT_STATX_FORCE_SYNC, unix.AT_STATX_DONT_SYNC} {
				if unix.Statx(unix.AT_FDCWD, c.wbMount.path(wb), how, unix.STATX_MODE, &cached) != nil {
					return true // the inode is gone
				}
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			return cached.Mode&barrierClosedBit != 0 || n.wb != wb || c.wbAttrTTL(n) > 0 // a call has reopened it
		})
	})
}

// stopWrites closes the I/O barrier and waits for any write(2) that has passed it. Such a write holds the inode lock
// in the main mount.
//
// Other calls can hold that lock indefinitely: a splice(2) from an empty pipe, or an unlink(2) that waits for the node
// which wants this file. In that case a grace period lets each write advance from the barrier to the lock of the
// write-back inode, which writeBack takes.
func (c *Client) stopWrites(n *inode) {
	wb := n.wb
	defer n.allowBypass()()
	wb.barrierOpen = false
	if !c.writeBackOrOvertake(n, wb) {
		return
	}
	if n.writers > 0 && n.token == token.Write && n.wb == wb {
		wb.bypass = true
		n.wakeBypassing()
		for quiet := c.sleep(c.lockInode(n), time.After(inodeLockTimeout)); !quiet && !c.stopped(); {
			admitted := wb.admitted
			wb.bypass = false
			c.unlocked(func() { c.awaitProgress(c.allThreads()) })
			quiet = !c.writeBackOrOvertake(n, wb) || wb.admitted == admitted
		}
	}
	wb.buffered = false
}

// writeBackOrOvertake runs writeBack for a revocation, and reports whether it finished. A write(2) that blocks it may
// be waiting for a page from the node that wants this file. If that write is unbuffered, its remainder acquires the
// token again, so the revocation need not wait.
func (c *Client) writeBackOrOvertake(n *inode, wb *writeBackInode) bool {
	done, finished, overtaken := make(chan struct{}), false, 0
	c.goLocked(func() {
		c.writeBack(wb)
		finished, wb.overtaken = true, wb.overtaken-overtaken
		close(done)
	})
	for began := time.Now(); !c.sleep(done, time.After(maxPollTime)) && !finished && !c.stopped(); {
		stalled := len(c.waitingFaults(maxPollTime)) > 0 || time.Since(began) > overtakeDelay
		if stalled && !wb.buffered && n.appenders == 0 {
			overtaken, wb.overtaken = 1, wb.overtaken+1
			c.invalidateWBAttr(n)
			return false
		}
	}
	return true
}
