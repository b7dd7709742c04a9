package client

import (
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// maxNegative limits the negative entries of a directory. The limit grows by half the number of cached entries.
	maxNegative = 4096
	// unknownHandle is saved for a name whose kernel dentry may be stale. It matches no real handle.
	unknownHandle = "?"
)

// directory caches the entries of a directory. They outlive its token, because the next grant lists the names that
// have changed.
type directory struct {
	names        map[string]dentry
	negative     int    // number of negative entries in names
	version      uint64 // the server's version for which names is valid; 0 if none
	pendingCalls int    // calls in flight, whose replies may predate a local change
	misses       int
	listing
	dentryBarrier
	turn
	listingOrder
	dirSyncState
}

// dentry is a cached directory entry.
type dentry struct {
	file     rpc.Handle // "" for a negative entry
	inKernel bool       // the kernel has received the entry
}

func (d *directory) set(name string, e dentry) {
	d.unset(name)
	if e.file == "" {
		d.negative++
	}
	d.names[name] = e
}

func (d *directory) unset(name string) {
	if old, ok := d.names[name]; ok && old.file == "" {
		d.negative--
	}
	delete(d.names, name)
}

// applyRemoteName updates a name that another node may have changed.
func (c *Client) applyRemoteName(d *inode, name string, file rpc.Handle) {
	old, known := d.dir.names[name]
	if !known || old.file != file {
		d.dir.set(name, dentry{file: file})
		c.markUnnamed(old.file)
		if old.inKernel && old.file == "" {
			c.markStale(d, name, staleNegative)
		} else if old.inKernel {
			c.markDisplaced(d, name, old.file)
		}
		c.invalidateListing(d)
	}
	if n := c.handles[file]; n != nil {
		c.reparent(d, name, n)
	}
}

// reparent makes the kernel move the directory n to a name in d, if it caches n under another parent.
func (c *Client) reparent(d *inode, name string, n *inode) {
	if n.dir != nil && n.id != 0 && n.parent != d {
		n.parent, n.name = d, name
		c.markStale(d, name, staleParent)
	}
}

// recordDentry records a dentry that the kernel is about to receive.
func (c *Client) recordDentry(d *inode, name string, file rpc.Handle) {
	if old := d.dir.names[name]; old.inKernel && old.file == file {
		return
	}
	d.dir.set(name, dentry{file: file, inKernel: true})
	c.saveState(stateKey(keyName, d.id, name), []byte(file))
	if d.dir.negative > maxNegative+len(d.dir.names)/2 && d.dir.pendingCalls == 0 {
		for other, e := range d.dir.names {
			if e.file != "" || other == name {
				continue
			}
			d.dir.unset(other)
			if e.inKernel {
				c.markStale(d, other, staleNegative)
			}
		}
	}
}

// removeDentry records that this node has removed a name. The kernel looks the name up again before it caches its
// absence.
func (c *Client) removeDentry(d *inode, name string) {
	d.dir.unset(name)
	if d.dir.pendingCalls > 0 {
		d.dir.set(name, dentry{})
	}
	c.deleteState(keyName, d.id, name)
}

// forgetNames is called when the kernel has forgotten a directory, and so its names.
func (c *Client) forgetNames(d *inode) {
	for name, e := range d.dir.names {
		if e.inKernel {
			d.dir.names[name] = dentry{file: e.file}
			c.deleteState(keyName, d.id, name)
		}
	}
	d.dir.listed, d.dir.removalNotified = false, false
}

// revalidateNames looks up again all names that the kernel caches in a pinned directory, and forgets the others.
func (q *request) revalidateNames(d *inode) unix.Errno {
	q.forgetListing(d)
	for name, e := range d.dir.names {
		if !e.inKernel {
			d.dir.unset(name)
			q.markUnnamed(e.file)
		}
	}
	for names := range slices.Chunk(slices.Collect(maps.Keys(d.dir.names)), rpc.MaxList) {
		_, e := q.call(&rpc.Request{Op: rpc.Lookup, File: d.handle, Names: names}, func(reply *rpc.Reply) {
			for i := range reply.Entries {
				q.cacheEntry(&reply.Entries[i])
				q.applyRemoteName(d, names[i], reply.Entries[i].File)
			}
		})
		if e != 0 {
			return e
		}
	}
	d.dir.version = d.attr.Version
	return 0
}

// fetchNames makes a call that returns entries of a held directory, and caches them.
func (q *request) fetchNames(d *inode, r *rpc.Request) (*rpc.Reply, unix.Errno) {
	d.dir.pendingCalls++
	answered := sync.OnceFunc(func() { d.dir.pendingCalls-- })
	reply, e := q.call(r, func(reply *rpc.Reply) {
		answered()
		q.cacheNames(d, reply.Entries)
	})
	if e != unix.EINTR {
		answered()
	}
	return reply, e
}

// cacheNames caches entries of a directory that the server has sent.
func (c *Client) cacheNames(d *inode, entries []rpc.Entry) {
	for i := range entries {
		e := &entries[i]
		c.cacheEntry(e)
		if _, known := d.dir.names[e.Name]; !known && e.Name != "." && e.Name != ".." {
			d.dir.set(e.Name, dentry{file: e.File})
		}
	}
}

// find returns the inode for a name in a held directory, with its attributes, or nil if the name does not exist.
func (q *request) find(d *inode, name string) (*inode, unix.Errno) {
	if len(name) > rpc.MaxName {
		return nil, unix.ENAMETOOLONG
	}
	for range 3 {
		found, known := d.dir.names[name]
		if n := q.handles[found.file]; n != nil && n.hasAttr() {
			n.users, q.found = n.users+1, append(q.found, n)
			return n, 0
		} else if found.file == "" && (known || d.dir.complete) {
			return n, 0
		}
		var e unix.Errno
		d.dir.misses++
		if !known && d.worthListing() {
			e = q.listAll(d)
		} else {
			_, e = q.fetchNames(d, &rpc.Request{Op: rpc.Lookup, File: d.handle, Names: []string{name}})
		}
		if e != 0 {
			return nil, e
		}
	}
	// The server contradicts its earlier replies: its disk was modified outside CFS.
	d.fresh = false
	return nil, unix.ESTALE
}

// holdDir is like hold, for a directory whose entries the request needs.
func (q *request) holdDir(d *inode, mode token.Mode) unix.Errno {
	if d.dir == nil {
		return unix.ENOTDIR
	}
	if e := q.hold(d, mode); e != 0 || !d.isRemovedDir() {
		return staleToENOENT(e)
	}
	return unix.ENOENT
}

// staleToENOENT converts ESTALE, which means that a file or its directory is gone, to the error for a missing name.
func staleToENOENT(e unix.Errno) unix.Errno {
	if e == unix.ESTALE {
		return unix.ENOENT
	}
	return e
}

func (q *request) lookup(d *inode) unix.Errno {
	if e := q.holdDir(d, token.Read); e != 0 {
		return e
	}
	n, e := q.find(d, q.Name)
	var measured *inode
	var size uint64
	for e == 0 && n != nil && n != measured && (n.sizeUnsettled() || n.lastUnlink.pending()) {
		q.awaitUnlinker(n)
		if measured, size = n, q.unchangedSize(n); q.stopped() {
			return errStopped
		}
		if e = q.checkSession(); e == 0 {
			n, e = q.find(d, q.Name)
		}
	}
	switch {
	case e != 0:
		return e
	case n == nil:
		q.recordDentry(d, q.Name, "")
		q.Entry(&fuse.Entry{EntryTTL: q.entryTTL(d, q.Name)})
	default:
		q.reparent(d, q.Name, n)
		e := q.namedEntry(d, q.Name, n)
		if n == measured && n.lookups > 1 {
			e.Attr.Size = size
		}
		q.allowAttrCaching(n, e)
		q.Entry(e)
	}
	return 0
}

// namedEntry records a dentry for n and returns the entry reply for the kernel.
func (c *Client) namedEntry(d *inode, name string, n *inode) *fuse.Entry {
	c.recordDentry(d, name, n.handle)
	n.parent, n.name = d, name
	e := c.entry(n)
	e.EntryTTL = min(e.EntryTTL, c.entryTTL(d, name))
	return e
}

// entryTTL returns how long the kernel may cache a name. A replay must find its own file under the name.
func (c *Client) entryTTL(d *inode, name string) time.Duration {
	if _, replaying := c.replayTargets[replayName{d.id, name}]; replaying {
		return 0
	}
	return forever
}
