package client

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/futex"
)

const (
	// cleanTime is how long a file stays marked before its pages are written back and dropped.
	cleanTime = time.Second
	// maxCleaned is the number of cached bytes above which that is not done, because they would be read again.
	maxCleaned = 16 << 20
)

// mappingState protects other nodes from stores that die with this one. FUSE does not report stores
// (fuse_page_mkwrite in fs/fuse/file.c). So a file that is open elsewhere is marked dirty on the server before the
// kernel gets a page that could be mapped writable, and clean when it has none left.
type mappingState struct {
	marked      bool   // the server has the file marked dirty
	marks       uint64 // counts the attempts to mark it
	markedBytes uint64 // read into the page cache since it was last clean
	recorded    bool   // the server has a record for it on the disk
	cleanDue    bool   // cleanLater runs
	stored      bool   // the kernel has written pages back since the file was opened
	damaged     bool   // stores of this node were lost; ends with the last close

	abandoned *futex.Waiter // waits for a mutex that the current revoke is to recover
}

// beforeWritablePages is called before the kernel gets pages of a held file that is open for reading and writing.
func (q *request) beforeWritablePages(n *node, size uint64) unix.Errno {
	n.markedBytes += size
	if n.marked || n.others&rpc.Open == 0 || n.token != token.Write || !q.features.Has(rpc.Sharing) {
		return 0
	}
	_, e := q.call(n.markRequest(), func(*rpc.Reply) { q.noteMarked(n) })
	return e
}

func (n *node) markRequest() *rpc.Request {
	n.marks, n.told = n.marks+1, n.told|rpc.Open|rpc.Writing
	return &rpc.Request{Op: rpc.MarkDirty, File: n.handle, Use: n.told}
}

func (c *Client) noteMarked(n *node) {
	if n.token != token.Write || n.told&rpc.Writing == 0 {
		return
	}
	n.marked, n.recorded, n.marks = true, true, n.marks+1
	if !n.cleanDue {
		n.cleanDue = true
		c.start(func() { c.cleanLater(n) })
	}
}

func (c *Client) cleanLater(n *node) {
	c.sleep(nil, time.After(cleanTime))
	if n.cleanDue = false; n.marked && n.markedBytes <= maxCleaned && !c.over() {
		c.cleanMapping(n)
	}
}

// cleanMapping has the kernel write back and drop the pages of a file, and marks it clean unless the kernel has asked
// for pages meanwhile. It releases Client.mu.
func (c *Client) cleanMapping(n *node) {
	n.pins++
	defer c.unpinNode(n)
	defer n.tolerate()()
	marks := n.marks
	n.marked, n.markedBytes = false, 0
	c.invalidatePages(n, 0, 0)
	if c.drain(n); n.marks == marks && n.token == token.Write && c.features.Has(rpc.Sharing) && !c.over() {
		c.post(&rpc.Request{Op: rpc.MarkClean, File: n.handle})
	}
}

// flushBeforeUnlock sends the stores to a shared file ahead of a request that ends a write lock on it.
func (q *request) flushBeforeUnlock(n *node, l lock.Lock) {
	if l.Type == lock.Write || !n.paged || n.mappers == 0 || n.token != token.Write || n.others&rpc.Open == 0 {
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
func (c *Client) mustRecord(n *node) bool {
	return n.stored && !n.recorded && n.token == token.Write && c.features.Has(rpc.Sharing)
}

// recordMapping has the server make that record during a revoke. It releases Client.mu.
func (c *Client) recordMapping(n *node) {
	n.recorded = true
	if reply := c.callServer(n.markRequest()); reply.Errno != 0 && reply.Errno != again && !c.over() {
		c.config.Log.Warn("the server cannot record a mapped file", "op", "cfs", "mount", c.config.Name,
			"name", n.path(), "err", reply.Errno)
	}
}

// endMapping is called after an open file was released.
func (c *Client) endMapping(n *node) {
	if n.mappers == 0 {
		if n.marked && c.features.Has(rpc.Sharing) {
			c.post(&rpc.Request{Op: rpc.MarkClean, File: n.handle})
		}
		n.marked, n.recorded, n.stored = false, false, false
	}
	if n.opens == 0 && n.damaged {
		n.damaged = false
		c.keepNode(n)
	}
}

// loseStores is called when written-back pages are lost in an eviction.
func (c *Client) loseStores(n *node) {
	if n.mappers > 0 {
		n.damaged = true
		c.keepNode(n)
	}
}

// intact returns EIO for a held file that has lost stores and is still open somewhere.
func (q *request) intact(n *node) (e unix.Errno) {
	if n.damaged {
		return unix.EIO
	}
	if n.traits&rpc.Damaged != 0 {
		_, e = q.call(&rpc.Request{Op: rpc.Reopen, File: n.handle}, func(*rpc.Reply) { n.traits &^= rpc.Damaged })
	}
	return e
}

// holdData is hold for a request that uses the contents of a file.
func (q *request) holdData(n *node, mode token.Mode) unix.Errno {
	if e := q.hold(n, mode); e != 0 {
		return e
	}
	if e := q.intact(n); e != 0 {
		return e
	}
	return q.showSize(n)
}

// holdForOpen is holdData for Open. close(2) returns before the file is released, so a damaged file gets some time
// for its last close to arrive.
func (q *request) holdForOpen(n *node, mode token.Mode) unix.Errno {
	for pause := time.Millisecond; ; pause *= 2 {
		e := q.holdData(n, mode)
		if e != unix.EIO || !n.damaged && n.traits&rpc.Damaged == 0 || pause > busyTime/2 {
			return e
		}
		q.unpin()
		q.detach()
		if q.sleep(nil, time.After(pause)); q.over() {
			return ended
		}
	}
}

// hidesBlocks reports whether a file without blocks may have data in a mapping. tar(1) would not read it.
func (n *node) hidesBlocks() bool {
	return n.attr.Blocks == 0 && n.attr.Size > 0 && n.mappers > 0 && n.paged
}
