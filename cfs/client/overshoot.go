package client

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// overshootState is for an append that chose its offset before another node truncated the file. The kernel computes
// the size from that offset when the call returns (fuse_write_update_attr in fs/fuse/file.c). Until the size is
// corrected, the kernel must not have the last page, whose padding readers would take for data.
type overshootState struct {
	sealed     bool   // reads into the page cache wait
	emptyPages []span // the pages that these reads have locked, which contain nothing yet
	wrongSize  uint64 // what the kernel is about to compute; 0 once it has
	lateSize   uint64 // the end of the last write, which the kernel may not have processed yet
	refusals   uint32 // counts how often the waiting reads had to fail
}

// overshoot prepares for the answer to such an append, which has written from an offset. It releases Client.mu.
func (q *request) overshoot(n *node, from, wrongSize uint64) {
	q.detach()
	defer n.tolerate()()
	for limit := stuckTime; n.padded && !q.over(); limit *= 2 {
		dropped := make(chan struct{})
		n.padded, n.sealed = false, true
		q.drain(n) // completes n.emptyPages
		q.start(func() {
			q.invalidateExcept(n, from, slices.Clone(n.emptyPages))
			close(dropped)
		})
		if !q.sleep(dropped, time.After(limit)) { // a later read may have the page locked
			n.sealed = false
			n.changed.wake()
			q.sleep(dropped, nil)
			n.sealed = true
		}
		q.awaitReaders(n)
	}
	n.doubtSize()
	n.overshot, n.inCall, n.sealed, n.wrongSize = true, true, false, wrongSize
	n.changed.wake()
	q.start(func() { q.renew(n) })
}

// awaitUnsealed has a read into the page cache start again if it has raced with overshoot.
func (q *request) awaitUnsealed(n *node, pages span) unix.Errno {
	if !n.sealed && n.wrongSize == 0 {
		return 0
	}
	n.emptyPages = append(n.emptyPages, pages)
	defer func() {
		i := slices.Index(n.emptyPages, pages)
		n.emptyPages = slices.Delete(n.emptyPages, i, i+1)
	}()
	for n.sealed {
		if e := q.wait(n.changed.next()); e != 0 {
			return e
		}
	}
	return again
}

// awaitOvershoot waits until the kernel has computed the wrong size, so that a correction lasts. It releases
// Client.mu.
//
// The kernel first drops the pages at the outdated offset. If that offset lies in the last page and a read has locked
// it, the read has to fail. The kernel repeats a failed readahead, so programs see only a second failure.
func (c *Client) awaitOvershoot(n *node) {
	tid, left := n.lastCaller, false
	for pause := 10 * time.Microsecond; !left && !c.over() && c.kernelSize(n) < n.wrongSize; {
		blocked := false
		c.outside(func() {
			if nap(pause); pause < stuckTime {
				return
			}
			if tid == 0 || !c.stacksUsable.Load() {
				blocked = true
				return
			}
			left, blocked = c.outsideOfChange(tid), !c.threadState(tid).runnable && c.stack(tid).has("invalidate_")
		})
		if pause = min(2*pause, maxPollTime); blocked {
			n.refusals++
			c.lockInode(n) // ends the wait without a stack
		}
	}
	n.wrongSize = 0
}

// suspectLateWrite treats the last write as an overshoot if another node has since truncated the file below its end.
// Its thread may not have run since the answer, because a revoke does not wait for small writes.
func (n *node) suspectLateWrite() {
	if n.lateSize > n.attr.Size {
		n.overshot, n.wrongSize, n.lateSize = true, n.lateSize, 0
	}
}
