package client

import (
	"container/list"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// maxIdle is the maximum number of inodes that are cached, with their tokens, while the kernel does not know them.
const maxIdle = 1 << 16

// inode is the client's state for an inode on the server.
type inode struct {
	handle   rpc.Handle
	attr     rpc.Attr // last known attributes; zero if never fetched
	traits   rpc.Traits
	others   rpc.Use // use by other nodes when the token was granted; it can only have decreased since
	gone     bool    // the inode no longer exists on the server
	linkable bool    // created with O_TMPFILE and never linked
	dir      *directory
	users    int    // requests that may use the inode without having pinned it
	lastUsed uint64 // a value of Client.inodesCreated

	token        token.Mode
	trimmable    bool // it has lost a token or a name; see trimIdle
	fresh        bool // attr and the directory entries are valid under the token
	acquiring    bool // an Acquire is in flight
	refreshing   bool // a request is running refresh
	revoking     bool
	revokeTo     token.Mode // the mode that remains after the revocation
	pins         int
	revokeBypass int // see allowBypass
	waiters      []*waiter
	changed      notifier // signals changes of pins and refreshing

	pending    int     // changes that the server has not answered
	lastChange *change // the newest pending change
	asyncErrors

	// The kernel's state.
	id             uint64 // FUSE node ID; 0 if the kernel does not know the inode
	lookups        uint64
	parent         *inode // with name, the location last reported to the kernel
	name           string
	kernelAttr     bool   // the kernel caches the attributes
	predicted      bool   // it may cache times or a block count that the answers to pending changes will correct
	instantiating  bool   // the kernel may not have created the inode yet; see allowAttrCaching
	unconfirmed    bool   // the kernel may still use attributes older than attr; see confirmAttr
	ownerChanged   bool   // another node has changed the owner or set the sticky bit
	bound          bool   // a socket whose home is this node
	hasPages       bool   // the kernel may cache pages
	pagesEnd       uint64 // if not 0, the main mount has no pages from offset pagesEnd-1 on; see dropOverwritten
	mapped         bool   // pages were cached while the file was open for reading and writing; see watchFutexes
	lastPageRead   time.Time
	lastPageReader uint32 // the thread that last read into the page cache
	lostPageDrops  int    // running invalidations of pages from a lost session
	idle           *list.Element
	backing        int32           // ID of the passthrough backing file; 0 if none
	wb             *writeBackInode // set if the backing file is in the write-back mount

	opens, writers, mappers, executors int     // open files: all, writable, O_RDWR, for execve(2)
	reportedUse                        rpc.Use // the use last reported to the server
	lockers                            map[*openFile]bool

	appenders int // open files with O_APPEND
	overlay   *overlay

	caches
	sizeState
	nlinkState
	overshootState
	readerState
	callState
	mappingState
	rejectedState
	handoverState
	predictedState
	localLockState
	prefetchState
}

func (n *inode) hasAttr() bool { return n.attr.Mode != 0 }

// exclusive reports whether the kernel can modify the file's pages without a request, so that any cached page may be
// dirty.
func (n *inode) exclusive() bool { return n.mappers > 0 || n.wb != nil && n.writers > 0 }

// withLocation adds the parent and name of n to r, and returns r.
func (n *inode) withLocation(r *rpc.Request) *rpc.Request {
	if n.parent != nil {
		r.Parent, r.ToName = n.parent.handle, n.name
	}
	return r
}

// getInode returns the inode for a handle, creating it if necessary.
func (c *Client) getInode(h rpc.Handle) *inode {
	n := c.handles[h]
	if n != nil {
		n.lastUsed = c.inodesCreated
		return n
	}
	c.trimIdle()
	// Busy inodes move to the back, so two attempts per new inode keep the list short.
	for i := 0; i < 2 && c.idle.Len() >= maxIdle; i++ {
		old := c.idle.Front()
		if !c.dropInode(old.Value.(*inode)) { // as in Linux, an unreported error ends with its inode
			c.idle.MoveToBack(old)
		}
	}
	n = &inode{handle: h, lastUsed: c.inodesCreated}
	if rpc.Type(h) == unix.S_IFDIR {
		n.dir = &directory{names: map[string]dentry{}}
	}
	c.handles[h], n.idle = n, c.idle.PushBack(n)
	return n
}

// updateIdle adds n to the idle list, removes it from the list, or drops it. It is called when the kernel learns or
// forgets n, and when a request unpins it.
func (c *Client) updateIdle(n *inode) {
	switch n.lastUsed = c.inodesCreated; {
	case c.handles[n.handle] != n:
	case n.lookups > 0:
		if n.idle != nil {
			c.idle.Remove(n.idle)
			n.idle = nil
		}
	case (n.gone || n.hasAttr() && n.attr.Nlink == 0) && c.dropInode(n): // the server frees its blocks
	case n.idle == nil:
		n.idle = c.idle.PushBack(n)
	}
}

// dropInode discards an inode that the kernel does not know, unless it is busy. It reports whether it did.
func (c *Client) dropInode(n *inode) bool {
	if n.pins > 0 || len(n.waiters) > 0 || n.acquiring || n.revoking {
		return false
	}
	if n.token != token.None {
		c.sendBatched(&rpc.Request{Op: rpc.Release, File: n.handle})
		n.reportedUse = 0
	}
	c.reportUse(n)
	if n.idle != nil {
		c.idle.Remove(n.idle)
	}
	c.downgrade(n, token.None)
	delete(c.handles, n.handle)
	if n.dir != nil {
		for _, e := range n.dir.names {
			c.markUnnamed(e.file)
		}
	}
	if n.err != 0 {
		c.forgetTold(n)
		c.deleteState(keyErrors, 0, n.handle)
	}
	return true
}

// entry returns an entry reply for n and increments its lookup count, as the kernel will.
func (c *Client) entry(n *inode) *fuse.Entry {
	if n.id == 0 {
		c.lastID++
		n.id, c.inodes[c.lastID], n.unconfirmed, n.sizeStale = c.lastID, n, false, false
		if n.dir != nil && n.token == token.None { // no revocation will tell the server to retain it after removal
			n.reportedUse |= rpc.Known
			c.sendBatched(&rpc.Request{Op: rpc.Release, File: n.handle, Token: token.Write, Use: n.reportedUse})
		}
	}
	n.lookups++
	c.saveInode(n)
	c.updateIdle(n)
	return &fuse.Entry{Node: n.id, EntryTTL: forever, Attr: n.reportedAttr()}
}

// handleForget handles the kernel's Forget message.
func (c *Client) handleForget(id, lookups uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.inodes[id]; n != nil && id != fuse.Root && !c.stopped() {
		c.forget(n, lookups)
	}
}

func (c *Client) forget(n *inode, lookups uint64) {
	n.lookups -= min(lookups, n.lookups)
	if n.lookups > 0 {
		c.saveInode(n)
		return
	}
	if n.dir != nil {
		c.forgetNames(n)
	}
	c.deleteState(keyInode, n.id, "")
	delete(c.inodes, n.id)
	n.id, n.parent, n.kernelAttr, n.instantiating, n.hasPages, n.ownerChanged = 0, nil, false, false, false, false
	n.padded, n.inCall, n.extending = false, false, false
	n.wrongSize, n.lateSize = 0, 0
	n.bound = false // a socket holds its inode
	c.updateIdle(n)
	c.reportUse(n)
}

// updateAttr stores attributes received from the server.
func (n *inode) updateAttr(a *rpc.Attr) {
	old := &n.attr
	if old.Mode != a.Mode || old.UID != a.UID || old.GID != a.GID || n.dir == nil && old.Nlink != a.Nlink {
		n.unconfirmed = true
	}
	if n.id != 0 && (old.Size != a.Size || !n.hasAttr()) {
		if !n.hasAttr() {
			old.Size = a.Size
		}
		n.markSizeStale()
		n.endMoved = true
	}
	n.attr, n.ownerChanged = *a, n.ownerChanged ||
		n.id != 0 && (old.UID != a.UID || a.Mode&^old.Mode&unix.S_ISVTX != 0)
}

// applyReplyAttr stores the attributes that resulted from this node's changes.
func (c *Client) applyReplyAttr(n *inode, a *rpc.Attr) {
	if n.cachesData() && a.Size != n.attr.Size { // the write that awaits this reply has not updated the data yet
		c.dropCaches(n)
	}
	// A needless invalidation makes the next open(2) request the attributes, and so wait for the next change.
	if old := &n.attr; n.predicted || old.Mode != a.Mode || old.UID != a.UID || old.GID != a.GID ||
		old.Nlink != a.Nlink || old.Size != a.Size || !old.Atime.Equal(a.Atime) {
		c.invalidateAttr(n)
	}
	n.attr, n.predicted = *a, false
	if n.dir != nil && n.fresh {
		n.dir.version = a.Version
	}
}

// markGone records that n no longer exists on the server.
func (c *Client) markGone(n *inode) {
	c.invalidateAttr(n)
	if n.token != token.None {
		c.sendBatched(&rpc.Request{Op: rpc.Release, File: n.handle})
	}
	c.downgrade(n, token.None)
	n.gone, n.attr.Nlink = true, 0
	n.attr.Mode |= rpc.Type(n.handle)
	if n.dir != nil {
		for name := range n.dir.names {
			c.applyRemoteName(n, name, "")
		}
	}
}
