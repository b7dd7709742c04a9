package client

import (
	"cmp"
	"slices"
	"time"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/retry"
)

const (
	// stallThreshold is the time after which an invalidation is assumed to be blocked by a request that waits for the
	// revocation. It doubles with each round, up to maxStallThreshold: if the invalidation is only slow, a program
	// that stores to two pages would otherwise get each back while the other is written, and never release the file.
	stallThreshold, maxStallThreshold = time.Millisecond, time.Second
	// minPageHold is the minimum time for which a newly read page stays cached. Without it, two nodes that fault on a
	// page could take it from each other indefinitely before either has accessed it.
	minPageHold = 100 * time.Microsecond
	// maxPageHold is the maximum time for which the page stays cached for a thread that waits for a CPU.
	maxPageHold = 50 * time.Millisecond
	pageSize    = 4096
)

// span is a byte range of a file.
type span struct{ from, to uint64 }

// revoke starts to downgrade the token of n to keep.
func (c *Client) revoke(n *inode, keep token.Mode) {
	if n == nil || n.token <= keep {
		return // the Release is already in flight
	}
	c.status.Revokes++
	if n.exclusive() {
		keep = token.None
	}
	if n.revoking {
		n.revokeTo = min(n.revokeTo, keep)
		return
	}
	n.revoking, n.revokeTo = true, keep
	if n.pins == 0 && !n.instantiating && !n.inCall && !n.mustDrop() && !c.mustRecord(n) && n.mutexWaiter == nil {
		c.returnToken(n)
		return
	}
	session := c.session
	c.goLocked(func() {
		c.slowRevokes++
		defer func() { c.slowRevokes-- }()
		stall := stallThreshold
		for !c.stopped() && c.session == session { // see abortRevoke
			if n.pins > 0 {
				c.sleep(n.changed.next(), nil)
			} else if n.revokeTo == token.Write { // see claims
				n.revoking = false
				n.wakeWaiters(0, nil)
				c.updateIdle(n)
				return
			} else if n.instantiating {
				c.awaitInstantiation(n)
			} else if n.inCall {
				c.finishCall(n)
			} else if n.mustDrop() {
				c.dropPages(n, stall)
				stall = retry.Next(stall, maxStallThreshold)
			} else if c.mustRecord(n) {
				c.recordMapping(n)
			} else if n.mutexWaiter != nil {
				c.recoverMutex(n)
			} else {
				c.returnToken(n)
				return
			}
		}
	})
}

// abortRevoke ends the revocation of a token that was lost in an eviction. Its goroutine may be waiting for a page
// whose read needs a new token.
func (n *inode) abortRevoke() {
	if n.revoking {
		n.revoking, n.hasPages, n.padded = false, n.id != 0, n.id != 0
		n.wakeWaiters(0, nil)
	}
}

// mustDrop reports whether the kernel has pages that the revocation must invalidate.
func (n *inode) mustDrop() bool { return n.hasPages && (n.revokeTo == token.None || n.mustReturnAll()) }

// returnToken completes a revocation.
func (c *Client) returnToken(n *inode) {
	if n.mustReturnAll() {
		n.revokeTo = token.None
	}
	// The kernel applies this node's last change only when the calling thread runs again, possibly after another node
	// has seen the change. The thread holds the directory lock until then.
	if n.revokeTo == token.None || n.token == token.Write {
		c.invalidateAttr(n)
	}
	if n.dir != nil && n.token == token.Write {
		c.markStale(n, ".", 0)
	}
	c.downgrade(n, n.revokeTo)
	n.revoking, n.reportedUse = false, n.use()
	c.send(&rpc.Request{Op: rpc.Release, File: n.handle, Token: n.token, Use: n.reportedUse})
	n.wakeWaiters(0, nil)
	c.flushSoon()
	c.updateIdle(n)
}

// dropPages makes the kernel write back and drop the pages of a file. It skips the pages locked by waiting reads,
// which hold no data yet. A read that arrives meanwhile may lock a page and block the invalidation. After stall, it is
// answered under the old token, and sets n.hasPages for another round.
func (c *Client) dropPages(n *inode, stall time.Duration) {
	if n.exclusive() {
		c.awaitPageUse(n)
	}
	if n.wb != nil {
		c.stopWrites(n)
	}
	var reads []*waiter
	var locked []span
	for _, w := range n.waiters {
		if w.pages.to > 0 {
			reads, locked = append(reads, w), append(locked, w.pages)
		}
	}
	padded := n.padded || n.wb != nil && n.attr.Size%pageSize != 0
	n.hasPages, n.padded, n.mapped = false, false, n.mappers > 0
	var stuck *time.Timer
	stuck = time.AfterFunc(stall, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if stuck != nil && !c.stopped() {
			n.wakeWaiters(0, func(w *waiter) bool {
				return w.mode > n.token || w.atIOBarrier || slices.Contains(reads, w)
			})
			stuck.Reset(stall)
		}
	})
	c.invalidateExcept(n, 0, locked)
	if n.exclusive() {
		c.drain(n)
	}
	stuck.Stop()
	stuck = nil
	if padded {
		c.awaitReaders(n)
	}
}

// awaitPageUse lets the thread that has just been given a page finish its page fault. It releases Client.mu.
func (c *Client) awaitPageUse(n *inode) {
	since, tid := n.lastPageRead, n.lastPageReader
	c.unlocked(func() {
		if rest := minPageHold - time.Since(since); rest > 0 {
			nanosleep(rest)
		}
		// The pause grows, because a slow CPU needs longer to switch to the thread.
		for pause := minPageHold; time.Since(since) < maxPageHold; pause = retry.Next(pause, maxPageHold) {
			if !c.threadState(tid).runnable || !c.stack(tid).has("exc_page_fault") {
				return
			}
			nanosleep(pause)
		}
	})
}

// invalidateExcept drops the pages from an offset on, except those that waiting reads have locked. It sorts locked and
// releases Client.mu.
func (c *Client) invalidateExcept(n *inode, from uint64, locked []span) {
	slices.SortFunc(locked, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	for _, pages := range locked {
		if pages.from > from {
			c.invalidatePages(n, from, pages.from-from)
		}
		from = max(from, pages.to)
	}
	c.invalidatePages(n, from, 0)
}

// drain waits until the client has read all requests that the kernel has queued. Before Linux 6.16, a page counts as
// clean as soon as its write is queued.
func (c *Client) drain(n *inode) {
	const nothing = 0
	c.lastTag++
	tag, done := c.lastTag, make(chan struct{})
	c.drains[tag] = done
	defer delete(c.drains, tag)
	if kernel, id := c.pageCacheOf(n); !c.stopped() && kernel.Retrieve(tag, id, 0, nothing) == nil {
		c.sleep(done, nil)
	}
}

func (c *Client) handleRetrieved(tag uint64) {
	if done := c.drains[tag]; done != nil {
		delete(c.drains, tag)
		close(done)
	}
}

// sleep waits without Client.mu for done, the timeout or the end of Run. It reports whether done ended the wait.
func (c *Client) sleep(done <-chan struct{}, timeout <-chan time.Time) bool {
	c.mu.Unlock()
	defer c.mu.Lock()
	select {
	case <-done:
		return true
	case <-timeout:
	case <-c.stop:
	}
	return false
}
