package client

import (
	"cmp"
	"slices"
	"time"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

const (
	// stuckTime is after how long the kernel is taken to wait for a request that waits for the revoke.
	stuckTime = time.Millisecond
	// pageTime is how long a page that was just read stays at least. Else two nodes that fault on it could take it
	// from each other for ever, before either has touched it.
	pageTime = 100 * time.Microsecond
	// maxPageTime is how long such a page stays at most for a thread that waits for a CPU.
	maxPageTime = 50 * time.Millisecond
	pageSize    = 4096
)

// span is bytes of a file.
type span struct{ from, to uint64 }

// revoke begins to give a token back.
func (c *Client) revoke(n *node, keep token.Mode) {
	if n == nil || n.token <= keep {
		return // its Release is under way
	}
	c.status.Revokes++
	if n.exclusive() {
		keep = token.None
	}
	if n.revoking {
		n.keep = min(n.keep, keep)
		return
	}
	n.revoking, n.keep = true, keep
	if n.pins == 0 && !n.unborn && !n.inCall && !n.mustDrop() && !c.mustRecord(n) && n.abandoned == nil {
		c.giveBack(n)
		return
	}
	session := c.session
	c.start(func() {
		c.slowRevokes++
		defer func() { c.slowRevokes-- }()
		for !c.over() && c.session == session { // see abortRevoke
			if n.pins > 0 {
				c.sleep(n.changed.next(), nil)
			} else if n.keep == token.Write { // see claims
				n.revoking = false
				n.admit(0, nil)
				c.tidy(n)
				return
			} else if n.unborn {
				c.awaitBirth(n)
			} else if n.inCall {
				c.finishCall(n)
			} else if n.mustDrop() {
				c.dropPages(n)
			} else if c.mustRecord(n) {
				c.recordMapping(n)
			} else if n.abandoned != nil {
				c.recoverMutex(n)
			} else {
				c.giveBack(n)
				return
			}
		}
	})
}

// abortRevoke ends the revoke of a token that was lost in an eviction. Its goroutine may be waiting for a page whose
// read needs a new token.
func (n *node) abortRevoke() {
	if n.revoking {
		n.revoking, n.paged, n.padded = false, n.id != 0, n.id != 0
		n.admit(0, nil)
	}
}

// mustDrop reports whether the kernel has pages that a revoke must take.
func (n *node) mustDrop() bool { return n.paged && (n.keep == token.None || n.exclusive()) }

// giveBack ends a revoke.
func (c *Client) giveBack(n *node) {
	if n.exclusive() {
		n.keep = token.None
	}
	// The kernel learns of this node's last change when its thread runs again, which may be after another node has
	// seen it. That thread has the lock of the directory until then.
	if n.keep == token.None || n.token == token.Write {
		c.invalidateAttr(n)
	}
	if n.dir != nil && n.token == token.Write {
		c.wrong(n, ".", 0)
	}
	c.lower(n, n.keep)
	n.revoking, n.told = false, n.use()
	c.send(&rpc.Request{Op: rpc.Release, File: n.handle, Token: n.token, Use: n.told})
	n.admit(0, nil)
	c.flushSoon()
	c.tidy(n)
}

// dropPages has the kernel write back and drop the pages of a file. It leaves out those that it keeps locked for a
// read which waits: they have nothing yet. A read that comes meanwhile may lock a page that the kernel then waits
// for; that one is answered under the old token, and sets n.paged for another round.
func (c *Client) dropPages(n *node) {
	if n.exclusive() {
		c.awaitPageUse(n)
	}
	if n.twin != nil {
		c.stopWrites(n)
	}
	var reads []*waiter
	var locked []span
	for _, w := range n.waiters {
		if w.pages.to > 0 {
			reads, locked = append(reads, w), append(locked, w.pages)
		}
	}
	padded := n.padded || n.twin != nil && n.attr.Size%pageSize != 0
	n.paged, n.padded, n.mapped = false, false, n.mappers > 0
	var stuck *time.Timer
	stuck = time.AfterFunc(stuckTime, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if stuck != nil && !c.over() {
			n.admit(0, func(w *waiter) bool { return w.mode > n.token || w.atGate || slices.Contains(reads, w) })
			stuck.Reset(stuckTime)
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
func (c *Client) awaitPageUse(n *node) {
	since, tid := n.pagedAt, n.pagedFor
	c.outside(func() {
		if rest := pageTime - time.Since(since); rest > 0 {
			nap(rest)
		}
		// The pause grows, because a slow CPU needs longer to switch to the thread.
		for pause := pageTime; time.Since(since) < maxPageTime; pause *= 2 {
			if !c.threadState(tid).runnable || !c.stack(tid).has("exc_page_fault") {
				return
			}
			nap(pause)
		}
	})
}

// invalidateExcept drops the pages from an offset on, except those that waiting reads have locked. It sorts locked and
// releases Client.mu.
func (c *Client) invalidateExcept(n *node, from uint64, locked []span) {
	slices.SortFunc(locked, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	for _, pages := range locked {
		if pages.from > from {
			c.invalidatePages(n, from, pages.from-from)
		}
		from = max(from, pages.to)
	}
	c.invalidatePages(n, from, 0)
}

// drain waits until all requests are read that the kernel has queued. Before Linux 6.16 a page is clean as soon as its
// write is among these.
func (c *Client) drain(n *node) {
	const nothing = 0
	c.lastTag++
	tag, done := c.lastTag, make(chan struct{})
	c.drains[tag] = done
	defer delete(c.drains, tag)
	if kernel, id := c.cache(n); !c.over() && kernel.Retrieve(tag, id, 0, nothing) == nil {
		c.sleep(done, nil)
	}
}

func (c *Client) retrieved(tag uint64) {
	if done := c.drains[tag]; done != nil {
		delete(c.drains, tag)
		close(done)
	}
}

// sleep waits without Client.mu, and reports whether done has ended that, and not late or the end of Run.
func (c *Client) sleep(done <-chan struct{}, late <-chan time.Time) bool {
	c.mu.Unlock()
	defer c.mu.Lock()
	select {
	case <-done:
		return true
	case <-late:
	case <-c.ended:
	}
	return false
}
