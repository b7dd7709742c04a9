package client

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// rejectedState tracks data that the kernel caches although the server has not stored it. The kernel marks a page
// clean even if its write fails. The client drops such pages in the background, and at the latest before it reports
// the error or returns the token. The kernel first writes back any page that is dirty again.
type rejectedState struct {
	rejections   uint64  // counts the failed changes
	purged       uint64  // the value of rejections when the last completed invalidation began
	purging      bool    // the goroutine of purgeLater runs
	cachedChange *change // the newest write whose data was cached before the server answered
}

func (n *inode) hasRejected() bool { return n.purged < n.rejections }

// mustReturnAll reports whether a revocation cannot leave a read token, because the caches may differ from the server.
func (n *inode) mustReturnAll() bool {
	unanswered := n.pending > 0 && n.cachedChange != nil && !n.cachedChange.answered()
	return n.exclusive() || n.token == token.Write && (unanswered || n.hasRejected() || n.oversized())
}

func (n *inode) oversized() bool { return n.wb != nil && n.wb.oversized }

// rejectCached starts to discard the cached data of a file after a failed change.
func (c *Client) rejectCached(n *inode) {
	if n.token == token.None || n.id == 0 || rpc.Type(n.handle) != unix.S_IFREG {
		return
	}
	n.rejections++
	c.dropCaches(n)
	if n.wb != nil && n.token == token.Write {
		n.wb.oversized, n.wb.barrierOpen = true, false
	}
	c.purgeLater(n)
}

// purgeLater drops rejected data in the background. It yields to revocations, which constant failures would starve.
func (c *Client) purgeLater(n *inode) {
	if n.purging || !n.hasRejected() {
		return
	}
	n.purging = true
	c.goLocked(func() {
		for (n.hasRejected() || n.oversized()) && !c.stopped() {
			switch {
			case n.revoking, c.fenced:
			case n.oversized(): // the size can be corrected only while no process writes
				c.revoke(n, token.None)
			default:
				c.purge(n)
			}
			c.sleep(nil, time.After(maxPollTime))
		}
		n.purging = false
	})
}

// purge drops the data that has been rejected so far. It releases Client.mu.
func (c *Client) purge(n *inode) {
	if !n.hasRejected() || c.stopped() {
		return
	}
	n.pins++
	defer c.unpinNode(n)
	defer n.allowBypass()()
	rejections := n.rejections
	c.closeBarrier(n) // otherwise a read(2) would return zeros for a rejected growth
	c.invalidatePages(n, 0, 0)
	n.purged = max(n.purged, rejections)
}

// awaitPurge is called before an error is reported. It cannot leave the work to a revocation, which may be waiting for
// the caller's inode lock.
func (q *request) awaitPurge(n *inode) unix.Errno {
	if !n.hasRejected() {
		return 0
	}
	done := make(chan struct{})
	q.goLocked(func() {
		q.purge(n)
		close(done)
	})
	return q.wait(done)
}

// purgeAll is awaitPurge for syncfs(2).
func (c *Client) purgeAll(ctx context.Context) error {
	if !c.failure.unreported() {
		return nil
	}
	done := false
	c.goLocked(func() {
		for _, n := range c.inodes {
			c.purge(n)
		}
		done = true
		c.changed.wake()
	})
	return c.waitUntil(ctx, func() bool { return done })
}

// deferOversizedRead keeps a read(2) at the I/O barrier while it could return zeros beyond the end of the file. A
// write(2) must pass, because the revocation that corrects the size waits for it.
func (q *request) deferOversizedRead(n *inode) unix.Errno {
	if !n.oversized() {
		return 0
	}
	var stack kernelStack
	q.detach()
	if q.unlocked(func() { stack = q.callerStack(q.PID) }); stack.has("read_iter") {
		return q.retrySoon()
	}
	return q.checkSession()
}
