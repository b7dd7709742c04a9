package client

import (
	"container/list"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// maxIdle is how many nodes are kept, with their tokens, that the kernel does not know.
const maxIdle = 1 << 16

// node is an inode of the server.
type node struct {
	handle   rpc.Handle
	attr     rpc.Attr // as last known; zero if never
	traits   rpc.Traits
	others   rpc.Use // of other nodes, when the token came; since then it can only have become less
	gone     bool    // the server does not have it any more
	linkable bool    // it was made without a name, and has not had one
	dir      *directory

	token    token.Mode
	fresh    bool // attr, and the names of a directory, are right under the token
	asking   bool // for a token
	checking bool // somebody makes it fresh
	revoking bool
	keep     token.Mode // what the revoke leaves
	pins     int
	lenient  int // see tolerate
	waiters  []*waiter
	changed  signal // of pins and checking

	pending int     // changes that the server has not answered
	last    *change // of these
	lateErrors

	// What the kernel has.
	id          uint64 // 0: nothing
	lookups     uint64
	parent      *node // where it has last been told of it
	name        string
	kernelAttr  bool // attributes that it believes
	unborn      bool // or will, once it has made the inode: see vouch
	unconfirmed bool // perhaps older ones than attr, which it uses all the same: see confirm
	reowned     bool // another node has changed its owner, or made it sticky
	bound       bool // a socket whose home this node is
	paged       bool // pages
	mapped      bool // or has had some, since it is open to read and write: see doubt
	pagedAt     time.Time
	pagedFor    uint32 // the thread that last read into the page cache
	lost        int    // that are being dropped, of a lost session
	idle        *list.Element
	backing     int32 // that its opens pass through to; 0: none
	twin        *twin // if that is in the second mount

	opens, writers, mappers, runners int     // open files: all, to write, to read and write, to execute
	told                             rpc.Use // the server
	lockers                          map[*open]bool

	appenders int // open files with O_APPEND
	overlay   *overlay

	caches
	sizeState
	overshootState
	readerState
	callState
	mappingState
}

func (n *node) known() bool { return n.attr.Mode != 0 }

// exclusive reports whether the kernel may change the pages of a file without telling, so that whoever has one may
// have done that.
func (n *node) exclusive() bool { return n.mappers > 0 || n.twin != nil && n.writers > 0 }

// placed adds to a request about a node where that is.
func (n *node) placed(r *rpc.Request) *rpc.Request {
	if n.parent != nil {
		r.Parent, r.ToName = n.parent.handle, n.name
	}
	return r
}

// node finds or makes one.
func (c *Client) node(h rpc.Handle) *node {
	n := c.handles[h]
	if n != nil {
		return n
	}
	// Those that are busy go to the back, so two steps for each new one keep the list short.
	for i := 0; i < 2 && c.idle.Len() >= maxIdle; i++ {
		if old := c.idle.Front(); !c.drop(old.Value.(*node)) {
			c.idle.MoveToBack(old)
		}
	}
	n = &node{handle: h}
	if rpc.Type(h) == unix.S_IFDIR {
		n.dir = &directory{names: map[string]dentry{}}
	}
	c.handles[h], n.idle = n, c.idle.PushBack(n)
	return n
}

// tidy is called when the kernel has begun or ceased to know a node, or a request is done with it.
func (c *Client) tidy(n *node) {
	switch {
	case c.handles[n.handle] != n:
	case n.lookups > 0:
		if n.idle != nil {
			c.idle.Remove(n.idle)
			n.idle = nil
		}
	case (n.gone || n.known() && n.attr.Nlink == 0) && c.drop(n): // the server frees its blocks
	case n.idle == nil:
		n.idle = c.idle.PushBack(n)
	}
}

// drop forgets a node that the kernel does not know, unless it is busy.
func (c *Client) drop(n *node) bool {
	if n.pins > 0 || len(n.waiters) > 0 || n.asking || n.revoking {
		return false
	}
	if n.token != token.None {
		c.post(&rpc.Request{Op: rpc.Release, File: n.handle})
		n.told = 0
	}
	c.retell(n)
	if n.idle != nil {
		c.idle.Remove(n.idle)
	}
	c.lower(n, token.None)
	delete(c.handles, n.handle)
	return true
}

// entry is a node for the kernel, which counts that as a lookup.
func (c *Client) entry(n *node) *fuse.Entry {
	if n.id == 0 {
		c.lastID++
		n.id, c.nodes[c.lastID], n.unconfirmed, n.sizeStale = c.lastID, n, false, false
		if n.dir != nil && n.token == token.None { // no revoke will tell the server to keep it, should it be removed
			n.told |= rpc.Known
			c.post(&rpc.Request{Op: rpc.Release, File: n.handle, Token: token.Write, Use: n.told})
		}
	}
	n.lookups++
	c.keepNode(n)
	c.tidy(n)
	return &fuse.Entry{Node: n.id, EntryTTL: forever, Attr: n.shownAttr()}
}

// forgotten is called when the kernel forgets lookups of a node.
func (c *Client) forgotten(id, lookups uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.nodes[id]; n != nil && id != fuse.Root && !c.over() {
		c.forget(n, lookups)
	}
}

func (c *Client) forget(n *node, lookups uint64) {
	n.lookups -= min(lookups, n.lookups)
	if n.lookups > 0 {
		c.keepNode(n)
		return
	}
	if n.dir != nil {
		c.forgetNames(n)
	}
	c.unkeep(keyNode, n.id, "")
	delete(c.nodes, n.id)
	n.id, n.parent, n.kernelAttr, n.unborn, n.paged, n.reowned = 0, nil, false, false, false, false
	n.padded, n.inCall, n.extending = false, false, false
	n.wrongSize, n.lateSize = 0, 0
	n.bound = false // a socket holds its inode
	c.tidy(n)
	c.retell(n)
}

// learn takes attributes from the server.
func (n *node) learn(a *rpc.Attr) {
	old := &n.attr
	if old.Mode != a.Mode || old.UID != a.UID || old.GID != a.GID || n.dir == nil && old.Nlink != a.Nlink {
		n.unconfirmed = true
	}
	if n.id != 0 && (old.Size != a.Size || !n.known()) {
		if !n.known() {
			old.Size = a.Size
		}
		n.doubtSize()
		n.endMoved = true
	}
	n.attr, n.reowned = *a, n.reowned || n.id != 0 && (old.UID != a.UID || a.Mode&^old.Mode&unix.S_ISVTX != 0)
}

// settle takes the attributes that the changes of this node have led to.
func (c *Client) settle(n *node, a *rpc.Attr) {
	if n.blocks != nil && a.Size != n.attr.Size { // the write that waits for this answer has yet to update them
		c.dropCaches(n)
	}
	n.attr = *a
	c.invalidateAttr(n) // it may have the foreseen ones
	if n.dir != nil && n.fresh {
		n.dir.version = a.Version
	}
}

// vanish is called for a node that the server does not have any more.
func (c *Client) vanish(n *node) {
	c.invalidateAttr(n)
	if n.token != token.None {
		c.post(&rpc.Request{Op: rpc.Release, File: n.handle})
	}
	c.lower(n, token.None)
	n.gone, n.attr.Nlink = true, 0
	n.attr.Mode |= rpc.Type(n.handle)
	if n.dir != nil {
		for name := range n.dir.names {
			c.renamed(n, name, "")
		}
	}
}
