package client

import (
	"cmp"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// waiter is a request that waits for a token.
type waiter struct {
	request     *request
	mode        token.Mode
	pages       span // that the kernel keeps locked meanwhile
	atIOBarrier bool // of a twin
	done        chan struct{}
	pinned      bool
	errno       unix.Errno
}

// hold pins a token until the end of the request, and makes the node fresh. ESTALE says that the file is gone.
func (q *request) hold(n *inode, mode token.Mode) unix.Errno {
	if e := q.pin(n, mode, span{}); e != 0 {
		return e
	}
	return q.refresh(n)
}

func (q *request) pin(n *inode, mode token.Mode, pages span) unix.Errno {
	for {
		if n.exclusive() {
			mode = token.Write
		}
		switch e := q.checkSession(); {
		case e != 0:
			return e
		case q.fenced:
			if e := q.wait(q.changed.next()); e != 0 {
				return e
			}
			continue
		case n.gone:
			if n.opens > 0 && mode == token.Write && n.err != 0 { // it could not be made
				return n.err
			}
			return unix.ESTALE
		case n.revoking && (n.token < mode || !n.mayBypass(q)):
		case n.token >= mode:
			n.pins, q.pinned = n.pins+1, append(q.pinned, n)
			return 0
		case !n.acquiring:
			q.acquire(n, mode, q.wantedBlock())
		}
		w := &waiter{request: q, mode: mode, pages: pages, atIOBarrier: q.atIOBarrier(), done: make(chan struct{})}
		n.waiters, q.awaited = append(n.waiters, w), n
		e := cmp.Or(q.wait(w.done), w.errno)
		if q.awaited = nil; w.pinned {
			q.pinned = append(q.pinned, n)
			return cmp.Or(e, q.checkSession())
		}
		if e != 0 {
			n.waiters = slices.DeleteFunc(n.waiters, func(other *waiter) bool { return other == w })
			return e
		}
	}
}

// admit wakes the waiters of a node but those that are to stay. Who can do with its token has it pinned: so each
// grant is good for something, however soon it is revoked.
func (n *inode) wakeWaiters(e unix.Errno, stay func(*waiter) bool) {
	n.waiters = slices.DeleteFunc(n.waiters, func(w *waiter) bool {
		if stay != nil && stay(w) {
			return false
		}
		w.errno, w.pinned = e, n.token >= w.mode
		if w.pinned {
			n.pins++
		}
		close(w.done)
		return true
	})
}

// unpin lets go of all tokens of the request.
func (q *request) unpin() {
	for _, n := range q.pinned {
		q.unpinNode(n)
	}
	q.pinned = q.pinned[:0]
}

func (c *Client) unpinNode(n *inode) {
	if n.pins--; n.pins == 0 && !c.stopped() {
		n.changed.wake()
		c.updateIdle(n)
	}
}

// lets reports whether a request may use a token that is being revoked. q is nil for the client's own work.
func (n *inode) mayBypass(q *request) bool {
	switch {
	case n.finishing:
		return true
	case n.revokeBypass == 0, q == nil:
		return n.revokeBypass > 0
	case q.Op == fuse.Write && !q.onWBMount(): // a write(2) locks no page, and a series of them would starve the revoke
		return q.IO().How&fuse.WriteCache != 0
	}
	return !q.atIOBarrier() || n.wb != nil && n.wb.bypass
}

// tolerate lets requests use the token during a revoke, until done is called. It is for code that holds up the revoke
// while it waits for a lock of the kernel, whose holder may need the token.
func (n *inode) allowBypass() (done func()) {
	n.revokeBypass++
	n.wakeBypassing()
	return func() { n.revokeBypass-- }
}

func (n *inode) wakeBypassing() {
	if n.revoking {
		n.wakeWaiters(0, func(w *waiter) bool { return w.mode > n.token || !n.mayBypass(w.request) })
	}
}

// lockOrder is that in which tokens are pinned.
func lockOrder(a, b rpc.Handle) int {
	file := func(h rpc.Handle) uint32 { return min(1, rpc.Type(h)^unix.S_IFDIR) }
	return cmp.Or(cmp.Compare(file(a), file(b)), cmp.Compare(a, b))
}

// holdAll holds the write tokens of files, of which none comes before one that is pinned.
func (q *request) holdAll(files ...rpc.Handle) unix.Errno {
	slices.SortFunc(files, lockOrder)
	for _, h := range slices.Compact(files) {
		if e := q.hold(q.getInode(h), token.Write); e != 0 {
			return e
		}
	}
	return 0
}

// acquire asks for a token, and for the block that ends at an offset, unless that is 0.
func (c *Client) acquire(n *inode, mode token.Mode, block uint64) {
	r := &rpc.Request{Op: rpc.Acquire, File: n.handle, Token: mode, Offset: block}
	n.acquiring = true
	if n.dir != nil {
		r.Offset = n.dir.version
	}
	c.startCall(r, func(reply *rpc.Reply) {
		n.acquiring = false
		switch reply.Errno {
		case 0:
			c.handleGrant(n, reply)
			if block != 0 && reply.Count == 1 {
				c.cacheBlock(n, block-blockSize, padBlock(reply.Data))
			}
		case unix.ESTALE:
			c.markGone(n)
		default:
			c.revoke(n, token.None) // the server has taken what it had
		}
		n.wakeWaiters(reply.Errno, nil)
	})
}

// granted takes the answer to Acquire.
func (c *Client) handleGrant(n *inode, reply *rpc.Reply) {
	upgrade := n.token != token.None
	c.acceptToken(n, &reply.Entries[0])
	if n.dir == nil || upgrade {
		return
	}
	for _, e := range reply.Entries[1:] {
		c.cacheEntry(&e)
		c.applyRemoteName(n, e.Name, e.File)
	}
	n.fresh = reply.Count == 1 || len(n.dir.names) == 0
	if reply.Count != 1 {
		c.forgetListing(n)
	}
	if n.fresh {
		n.dir.version = n.attr.Version
	}
}

// take takes a token, and what comes with it.
func (c *Client) acceptToken(n *inode, e *rpc.Entry) {
	n.updateAttr(&e.Attr)
	n.token, n.traits, n.others, n.fresh = max(n.token, e.Token), e.Traits, e.Others, n.fresh || n.dir == nil
	if e.Traits&rpc.MarkedDirty != 0 {
		c.noteMarked(n)
	}
	c.saveInode(n)
}

// met notes the file of an entry in a directory, with its token if it has one.
func (c *Client) cacheEntry(e *rpc.Entry) {
	if e.File == "" {
		return
	}
	if n := c.getInode(e.File); e.Token != token.None {
		c.acceptToken(n, e)
	} else if !n.hasAttr() {
		n.updateAttr(&e.Attr)
	}
}

// lower keeps no more than so much of a token.
func (c *Client) downgrade(n *inode, keep token.Mode) {
	n.token = min(n.token, keep)
	if n.extending { // other nodes may see the new size from now on
		n.markSizeStale()
	}
	n.markedDirty, n.markedBytes, n.overlay, n.extending = false, 0, nil, false
	if n.token == token.None {
		n.fresh = false
		c.dropCaches(n)
		c.watchFutexes(n)
		if n.wb != nil {
			n.wb.sizeSynced = false
		}
	}
	c.saveInode(n)
}

// refresh makes a pinned node fresh. It is not after a restart, after a change that failed late, and if the server
// could not tell which names have changed.
func (q *request) refresh(n *inode) (e unix.Errno) {
	for !n.fresh && e == 0 {
		if n.refreshing {
			e = q.wait(n.changed.next())
			continue
		}
		n.refreshing = true
		if e = q.stat(n); e == 0 && n.dir != nil {
			e = q.revalidateNames(n)
		}
		n.refreshing, n.fresh = false, e == 0 && q.checkSession() == 0
		n.changed.wake()
		if e == unix.ESTALE {
			q.markGone(n)
		} else if n.wb != nil && n.wb.sizeSynced { // its size can be mended only while nobody writes
			q.revoke(n, token.None)
		}
	}
	return e
}

// stat asks for what comes with the token of a pinned node.
func (q *request) stat(n *inode) unix.Errno {
	_, e := q.call(&rpc.Request{Op: rpc.Stat, File: n.handle}, func(reply *rpc.Reply) {
		n.others = reply.Entries[0].Others
		if !n.fresh {
			q.acceptToken(n, &reply.Entries[0])
		}
	})
	return e
}
