package client

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/futex"
	"ssi/internal/retry"
)

const (
	// cleanDelay is how long a file stays marked dirty before its pages are written back and dropped.
	cleanDelay = time.Second
	// maxCleaned is the number of cached bytes above which the pages are kept instead, because they would be read
	// again.
	maxCleaned = 16 << 20
)

// mappingState lets other nodes detect that stores to a mapping were lost when this node died. FUSE does not report
// stores (fuse_page_mkwrite in fs/fuse/file.c). So a file that is open elsewhere is marked dirty on the server before
// the kernel gets a page that could be mapped writable, and clean when the kernel has no such page left.
type mappingState struct {
	markedDirty bool   // the server has the file marked dirty
	marks       uint64 // counts the attempts to mark it
	markedBytes uint64 // read into the page cache since it was last clean
	recorded    bool   // the server has a record for it on the disk
	cleanDue    bool   // cleanLater runs
	paged       bool   // the kernel has asked for pages that could be mapped writable since the file was opened
	stored      bool   // the kernel has written pages back since the file was opened
	noPages     bool   // a revoked open file could map the pages of newer ones, so the kernel gets none
	damaged     bool   // stores of this node were lost; ends with the last close
	interrupted bool   // see interruptUpdates

	mutexWaiter *futex.Waiter // waits for a mutex that the current revocation is to recover
}

// unusable reports whether requests for a file fail because of lost stores.
func (n *inode) unusable() bool { return n.damaged || n.noPages || n.traits&rpc.Damaged != 0 }

// beforeWritablePages is called before the kernel gets pages of a held file that is open for reading and writing.
func (q *request) beforeWritablePages(n *inode, size uint64) unix.Errno {
	n.markedBytes += size
	if e := q.announcePages(n); e != 0 {
		return e
	}
	q.setPaged(n, true)
	if n.markedDirty || n.others&rpc.Open == 0 || n.token != token.Write || !q.features.Has(rpc.Sharing) {
		return 0
	}
	_, e := q.call(n.markRequest(), func(*rpc.Reply) { q.noteMarked(n) })
	return e
}

func (c *Client) setPaged(n *inode, paged bool) {
	if n.paged != paged {
		n.paged = paged
		c.saveInode(n)
	}
}

func (n *inode) markRequest() *rpc.Request {
	n.marks, n.reportedUse = n.marks+1, n.reportedUse|rpc.Open|rpc.Writing
	return &rpc.Request{Op: rpc.MarkDirty, File: n.handle, Use: n.reportedUse}
}

func (c *Client) noteMarked(n *inode) {
	if n.token != token.Write || n.reportedUse&rpc.Writing == 0 {
		return
	}
	n.markedDirty, n.recorded, n.marks = true, true, n.marks+1
	if !n.cleanDue {
		n.cleanDue = true
		c.goLocked(func() { c.cleanLater(n) })
	}
}

func (c *Client) cleanLater(n *inode) {
	c.sleep(nil, time.After(cleanDelay))
	if n.cleanDue = false; n.markedDirty && n.markedBytes <= maxCleaned && !c.stopped() {
		c.cleanMapping(n)
	}
}

// cleanMapping makes the kernel write back and drop the pages of a file, and marks it clean unless the kernel has
// asked for pages meanwhile. It releases Client.mu.
func (c *Client) cleanMapping(n *inode) {
	n.pins++
	defer c.unpinNode(n)
	defer n.allowBypass()()
	marks := n.marks
	n.markedDirty, n.markedBytes = false, 0
	c.invalidatePages(n, 0, 0)
	if c.drain(n); n.marks == marks && n.token == token.Write && c.features.Has(rpc.Sharing) && !c.stopped() {
		c.sendBatched(&rpc.Request{Op: rpc.MarkClean, File: n.handle})
	}
}

// flushBeforeUnlock sends the stores to a shared file ahead of a request that ends a write lock on it.
func (q *request) flushBeforeUnlock(n *inode, l lock.Lock) {
	if l.Type == lock.Write || !n.hasPages || n.mappers == 0 || n.token != token.Write || n.others&rpc.Open == 0 {
		return
	}
	if slices.ContainsFunc(q.locks.Locks(n.handle), func(held lock.Lock) bool {
		return held.Type == lock.Write && held.Owner == l.Owner && held.Start <= l.End && l.Start <= held.End
	}) {
		q.detach()
		q.cleanMapping(n)
	}
}

// mustRecord reports whether another node is about to see stores for which the server has no record. They would be
// lost unnoticed if this node died together with the server.
func (c *Client) mustRecord(n *inode) bool {
	return n.stored && !n.recorded && n.token == token.Write && c.features.Has(rpc.Sharing)
}

// recordMapping asks the server to record the mapping of n during a revocation. It releases Client.mu.
func (c *Client) recordMapping(n *inode) {
	n.recorded = true
	if reply := c.callServer(n.markRequest()); reply.Errno != 0 && reply.Errno != errRestart && !c.stopped() {
		c.config.Log.Warn("the server cannot record a mapped file", "op", "cfs", "mount", c.config.Name,
			"name", n.path(), "err", reply.Errno)
	}
}

// endMapping is called after an open file was released.
func (c *Client) endMapping(n *inode) {
	if c.noteUnlocked(n); n.mappers == 0 {
		if n.markedDirty && c.features.Has(rpc.Sharing) {
			c.sendBatched(&rpc.Request{Op: rpc.MarkClean, File: n.handle})
		}
		n.markedDirty, n.recorded, n.stored = false, false, false
		c.setPaged(n, false)
	}
	if c.buffered[n.handle] && !n.buffersChanges() {
		c.endChangesLater()
	}
	if n.opens == 0 && n.damaged {
		n.damaged = false
		c.saveInode(n)
	}
}

// markDamaged is called when written-back pages are lost in an eviction.
func (c *Client) markDamaged(n *inode) {
	if n.mappers > 0 {
		n.damaged = true
		c.saveInode(n)
	}
}

// revokeOpens makes the open files of a damaged file fail until they are closed, so that new opens need not wait for
// them. It reports whether it could. The kernel would serve a mapping or a read-only file from the pages of a new
// open, and a lock tells other programs that the file needs no recovery.
func (c *Client) revokeOpens(n *inode) bool {
	if n.opens == 0 {
		return true
	}
	if n.paged || n.backing != 0 || n.opens > n.writers || len(c.locks.Locks(n.handle)) > 0 {
		return false
	}
	for o := range n.lockers {
		if len(o.locking) > 0 {
			return false
		}
	}
	n.noPages = n.mappers > 0
	c.saveInode(n)
	for _, o := range c.opens {
		if o.inode == n && !o.revoked {
			o.revoked = true
			c.saveOpen(o)
		}
	}
	return true
}

// allowPages ends noPages once the last revoked open file is released.
func (c *Client) allowPages(n *inode) {
	if !n.noPages {
		return
	}
	for _, o := range c.opens {
		if o.inode == n && o.revoked {
			return
		}
	}
	n.noPages = false
	c.saveInode(n)
}

// checkDamage returns EIO for a held file that has lost stores, unless all its open files can be revoked.
func (q *request) checkDamage(n *inode) (e unix.Errno) {
	if n.damaged {
		return unix.EIO
	}
	if n.traits&rpc.Damaged == 0 {
		return 0
	}
	if _, e = q.call(&rpc.Request{Op: rpc.RevokeOpens, File: n.handle}, nil); e == 0 {
		_, e = q.call(&rpc.Request{Op: rpc.Reopen, File: n.handle}, func(*rpc.Reply) { n.traits &^= rpc.Damaged })
	}
	return e
}

// holdData is hold for a request that uses the contents of a file.
func (q *request) holdData(n *inode, mode token.Mode) unix.Errno {
	if e := q.hold(n, mode); e != 0 {
		return e
	}
	if e := q.checkDamage(n); e != 0 {
		return e
	}
	return q.pushSize(n)
}

// holdForOpen is holdData for Open. close(2) returns before the file is released, so a damaged file gets some time
// for its last close to arrive.
func (q *request) holdForOpen(n *inode, mode token.Mode) unix.Errno {
	for pause := time.Millisecond; ; pause = retry.Next(pause, busyTimeout) {
		e := q.holdData(n, mode)
		if e != unix.EIO || !n.damaged && n.traits&rpc.Damaged == 0 || pause > busyTimeout/2 {
			return e
		}
		q.unpin()
		q.detach()
		if q.sleep(nil, time.After(pause)); q.stopped() {
			return errStopped
		}
	}
}

// hidesBlocks reports whether a file without blocks may have data in a mapping. tar(1) would not read it.
func (n *inode) hidesBlocks() bool {
	return n.attr.Blocks == 0 && n.attr.Size > 0 && n.mappers > 0 && n.hasPages
}
