package client

import (
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// Fence is for a node that others may take for dead, and whose tokens may be gone without its knowing. Nothing is
// answered from a cache until the server was reached anew.
func (c *Client) Fence() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped() {
		return
	}
	c.fence()
	// read(2) asks nobody for a page that the kernel has. One that a read has locked may wait for the server.
	timeout := time.NewTimer(kernelTimeout)
	defer timeout.Stop()
	for waits := true; waits && c.dropping+len(c.deferredInvalidations) > 0; {
		waits = c.sleep(c.changed.next(), timeout.C)
	}
}

// fence is Fence without waiting for the kernel.
func (c *Client) fence() {
	c.abortConnection()
	c.fenced = true
	// The pages of open files go first and without Client.mu: programs use them without asking.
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

// dropPagesFrom takes the pages of a file from the kernel, in the background.
func (c *Client) dropPagesFrom(n *inode, offset uint64) {
	if kernel, id := c.pageCacheOf(n); n.hasPages {
		c.jobs.Go(func() { _ = kernel.InvalidateRange(id, int64(offset), 0) }) // fails only when the mount is gone
	}
}

// dropPagesBehind drops the pages after those of a read that has to wait. The kernel drops pages in ascending order,
// and does not get past a page that is locked for such a read.
func (q *request) dropPagesAfterRead() {
	if n := q.target(); n != nil && q.Op == fuse.Read && q.IO().How&fuse.ReadOwner == 0 {
		q.dropPagesFrom(n, q.IO().Offset+uint64(q.IO().Size)+pageSize-1)
	}
}

// Disconnect has it dial anew.
func (c *Client) Disconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		c.conn.Abort()
	}
}

// invalidateAll takes all attributes and pages from the kernel. If they are lost, it may not write the pages back.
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
		if wb := n.wb; wb != nil { // its end would be believed
			wb.barrierOpen = false
			c.writeBack(wb)
		}
	}
	var closed []*inode
	for _, n := range c.inodes {
		c.invalidateAttr(n)
		if !n.hasPages && !n.revoking { // a revoke clears paged before the pages are gone
			continue
		}
		c.dropping++
		if lost {
			n.lostPageDrops++
		}
		if n.opens > 0 { // it may wait for a read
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

// rebooted is called for a server whose disk may have gone back. This node's own changes are replayed, but it may have
// seen those of one that is dead now.
func (c *Client) handleServerReboot() {
	c.invalidateAll(false)
	for _, n := range c.handles {
		c.requireRefresh(n)
	}
}

// evicted begins a new session, after the server has ended this one. All that rested on its tokens goes.
func (c *Client) handleEviction() {
	c.status.Evictions++
	for _, o := range c.opens {
		if len(c.locks.Locks(o.inode.handle)) > 0 {
			o.locksLost = true // as of NFS: its program must not go on as if it had them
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
			n.dir.version = 0 // what it has changed itself may be lost
		}
	}
	c.discardLog()
	calls := maps.Clone(c.calls)
	clear(c.calls)
	c.newSession()
	for _, call := range calls {
		call.onReply(&rpc.Reply{Errno: errRestart})
	}
}

// failed is called for a change that has failed after its program was told otherwise.
func (c *Client) failChange(r *rpc.Request, e unix.Errno) {
	for _, h := range r.Files() {
		n := c.handles[h]
		if n == nil {
			continue
		}
		n.fail(e)
		c.requireRefresh(n)
		if r.Op == rpc.Create && h == r.File {
			c.markGone(n)
		}
	}
}
