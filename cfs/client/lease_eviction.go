package client

import (
	"maps"
	"time"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// Fence stops all use of caches until the client has reconnected to the server. Call it when other nodes may consider
// this node dead, because its tokens may then be withdrawn without notice.
func (c *Client) Fence() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped() {
		return
	}
	c.fence()
	// Wait until the pages are dropped, because read(2) uses cached pages without a request. The wait is limited: a
	// read that has locked a page may be waiting for the server. No other node relies on this wait.
	timeout := time.NewTimer(kernelTimeout)
	defer timeout.Stop()
	for waits := true; waits && c.dropping+len(c.deferredInvalidations) > 0; {
		if waits = c.sleep(c.changed.next(), timeout.C); !waits {
			c.config.Log.Warn("cached pages are still being dropped", "op", "cfs", "mount", c.config.Name)
		}
	}
}

// fence is Fence without waiting for the kernel.
func (c *Client) fence() {
	c.abortConnection()
	c.fenced = true
	// Drop the pages of open files first and without Client.mu, because programs use them without a request.
	started := map[*inode]bool{}
	for _, o := range c.opens {
		if !started[o.inode] {
			started[o.inode] = true
			c.dropPagesFrom(o.inode, 0)
		}
	}
	for q := range c.waiting {
		q.dropPagesAfterRead()
	}
	c.invalidateAll(false)
}

// abortConnection ends the connection and discards the replies that have already arrived on it.
func (c *Client) abortConnection() {
	c.aborts++
	if c.conn != nil {
		c.conn.Abort()
	}
}

// dropPagesFrom invalidates the pages of a file from offset on, in the background.
func (c *Client) dropPagesFrom(n *inode, offset uint64) {
	if kernel, id := c.pageCacheOf(n); n.hasPages {
		c.jobs.Go(func() { _ = kernel.InvalidateRange(id, int64(offset), 0) }) // fails only when the mount is gone
	}
}

// dropPagesAfterRead drops the pages after those of a read that has to wait. The kernel drops pages in ascending
// order, and does not get past a page that is locked for such a read.
func (q *request) dropPagesAfterRead() {
	if n := q.target(); n != nil && q.Op == fuse.Read && q.IO().How&fuse.ReadOwner == 0 {
		q.dropPagesFrom(n, q.IO().Offset+uint64(q.IO().Size)+pageSize-1)
	}
}

// Disconnect closes the connection to the server, so that the client dials again.
func (c *Client) Disconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		c.conn.Abort()
	}
}

// invalidateAll invalidates all attributes and pages in the kernel. If lost is set, write-back of these pages fails.
func (c *Client) invalidateAll(lost bool) {
	drop := func(n *inode) {
		c.invalidatePages(n, 0, 0)
		if lost {
			n.lostPageDrops--
		}
		c.dropping--
		if c.dropping == 0 || lost {
			c.changed.wake()
		}
		if wb := n.wb; wb != nil { // the kernel would keep using its cached size
			wb.barrierOpen = false
			c.writeBack(wb)
		}
	}
	var closed []*inode
	for _, n := range c.inodes {
		c.invalidateAttr(n)
		if !n.hasPages && !n.revoking { // a revocation clears hasPages before the pages are gone
			continue
		}
		c.dropping++
		if lost {
			n.lostPageDrops++
		}
		if n.opens > 0 { // the invalidation may block on a read
			c.goLocked(func() { drop(n) })
		} else {
			closed = append(closed, n)
		}
	}
	c.goLocked(func() {
		for _, n := range closed {
			drop(n)
		}
	})
}

// handleServerReboot discards the caches, because the server's disk may have lost recent changes. This node replays
// its own changes, but it may have seen those of a node that has since died.
func (c *Client) handleServerReboot() {
	c.invalidateAll(false)
	for _, n := range c.handles {
		c.requireRefresh(n)
	}
}

// handleEviction starts a new session after the server has ended the current one. It discards all state that depended
// on the old tokens.
func (c *Client) handleEviction() {
	c.status.Evictions++
	for _, o := range c.opens {
		if len(c.locks.Locks(o.inode.handle)) > 0 {
			o.revoked = true // as in NFS, the program must not continue as if it held the locks
			c.saveOpen(o)
			if wb := o.inode.wb; wb != nil {
				wb.locksLost = true
			}
		}
	}
	c.markLocksLost()
	c.killMutexOwners()
	c.invalidateAll(true)
	for _, n := range c.handles {
		c.downgrade(n, token.None)
		n.abortRevoke()
		c.deleteState(keyLocks, n.id, "")
		if n.wb != nil {
			n.wb.size = unknownSize
		}
		if n.dir != nil {
			n.dir.version = 0 // this node's own changes may be lost
		}
	}
	c.discardLog()
	calls := maps.Clone(c.calls)
	clear(c.calls)
	c.newSession()
	c.announced, c.buffered = false, nil
	for _, call := range calls {
		call.onReply(&rpc.Reply{Errno: errRestart})
	}
}

// failChange discards the cached effects of a change that failed after its system call had returned success.
func (c *Client) failChange(r *rpc.Request) {
	for _, h := range r.Files() {
		n := c.handles[h]
		if n == nil {
			continue
		}
		c.requireRefresh(n)
		if r.Op == rpc.Create && h == r.File {
			c.markGone(n)
		}
	}
}
