package client

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// overshootState handles an append that chose its offset before another node truncated the file. The kernel computes
// too large a size from that offset when the call returns (fuse_write_update_attr in fs/fuse/file.c). Until the size
// is corrected, the kernel must not cache the last page, whose padding readers would mistake for data.
type overshootState struct {
	readsBlocked bool   // reads into the page cache wait
	emptyPages   []span // the pages that these reads have locked, which contain nothing yet
	wrongSize    uint64 // the size that the kernel is about to compute; 0 once it has
	lateSize     uint64 // the end of the last write, which the kernel may not have processed yet
	readAborts   uint32 // counts how often the waiting reads had to fail
}

// prepareOvershoot prepares the reply to an append that wrote at offset from, and from which the kernel will compute
// wrongSize. It releases Client.mu.
func (q *request) prepareOvershoot(n *inode, from, wrongSize uint64) {
	q.detach()
	defer n.allowBypass()()
	for limit := stallThreshold; n.padded && !q.stopped(); limit *= 2 {
		dropped := make(chan struct{})
		n.padded, n.readsBlocked = false, true
		q.drain(n) // completes n.emptyPages
		q.goLocked(func() {
			q.invalidateExcept(n, from, slices.Clone(n.emptyPages))
			close(dropped)
		})
		if !q.sleep(dropped, time.After(limit)) { // a later read may have the page locked
			n.readsBlocked = false
			n.changed.wake()
			q.sleep(dropped, nil)
			n.readsBlocked = true
		}
		q.awaitReaders(n)
	}
	n.markSizeStale()
	n.overshot, n.inCall, n.readsBlocked, n.wrongSize = true, true, false, wrongSize
	n.changed.wake()
	q.goLocked(func() { q.forceGetattr(n) })
}

// awaitReadsUnblocked restarts a read into the page cache that has raced with prepareOvershoot.
func (q *request) awaitReadsUnblocked(n *inode, pages span) unix.Errno {
	if !n.readsBlocked && n.wrongSize == 0 {
		return 0
	}
	n.emptyPages = append(n.emptyPages, pages)
	defer func() {
		i := slices.Index(n.emptyPages, pages)
		n.emptyPages = slices.Delete(n.emptyPages, i, i+1)
	}()
	for n.readsBlocked {
		if e := q.wait(n.changed.next()); e != 0 {
			return e
		}
	}
	return errRestart
}

// awaitOvershoot waits until the kernel has computed the wrong size, so that a correction lasts. It releases
// Client.mu.
//
// The kernel first drops the pages at the outdated offset. If that offset lies in the last page and a read has locked
// it, the read has to fail. The kernel repeats a failed readahead, so programs see only a second failure.
func (c *Client) awaitOvershoot(n *inode) {
	tid, left := n.lastCaller, false
	for pause := 10 * time.Microsecond; !left && !c.stopped() && c.kernelSize(n) < n.wrongSize; {
		blocked := false
		c.unlocked(func() {
			if nanosleep(pause); pause < stallThreshold {
				return
			}
			if tid == 0 || !c.stacksUsable.Load() {
				blocked = true
				return
			}
			left, blocked = c.notChangingFile(tid), !c.threadState(tid).runnable && c.stack(tid).has("invalidate_")
		})
		if pause = retry.Next(pause, maxPollTime); blocked {
			n.readAborts++
			c.lockInode(n) // ends the wait without a stack
		}
	}
	n.wrongSize = 0
}

// suspectLateWrite treats the last write as an overshoot if another node has since truncated the file below its end.
// Its thread may not have run since the answer, because a revoke does not wait for small writes.
func (n *inode) suspectLateWrite() {
	if n.lateSize > n.attr.Size {
		n.overshot, n.wrongSize, n.lateSize = true, n.lateSize, 0
	}
}
