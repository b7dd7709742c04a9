package client

import (
	"maps"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

const (
	// maxAbsent is how many absent names a directory has at most, and as many again as it has others.
	maxNegative = 4096
	// doubtful stands for the file of a name that the kernel may have wrong. It is no handle.
	unknownHandle = "?"
)

// directory is the names of a node. They outlast its token: the next one comes with those that have changed.
type directory struct {
	names        map[string]dentry
	negative     int    // of these
	version      uint64 // of the server's history, up to which they are right; 0: none
	pendingCalls int    // questions under way, whose answers may be older than a change here
	misses       int
	listing
	dentryBarrier
}

// dentry is what a name leads to.
type dentry struct {
	file     rpc.Handle // "": nothing
	inKernel bool       // it has been told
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

// renamed is called for a name that may lead elsewhere, by the act of another node.
func (c *Client) applyRemoteName(d *inode, name string, file rpc.Handle) {
	old, known := d.dir.names[name]
	if !known || old.file != file {
		d.dir.set(name, dentry{file: file})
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

// follow has the kernel move a directory to a name in d, if it has it in another parent.
func (c *Client) reparent(d *inode, name string, n *inode) {
	if n.dir != nil && n.id != 0 && n.parent != d {
		n.parent, n.name = d, name
		c.markStale(d, name, staleParent)
	}
}

// tell notes what the kernel is about to have for a name.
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

// removed notes that this node has taken a name away. The kernel asks again before it believes that.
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

// verify asks for all names that the kernel has of a pinned directory, and forgets the others.
func (q *request) revalidateNames(d *inode) unix.Errno {
	q.forgetListing(d)
	for name, e := range d.dir.names {
		if !e.inKernel {
			d.dir.unset(name)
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

// askNames makes a call whose answer has names of a held directory, and notes these.
func (q *request) fetchNames(d *inode, r *rpc.Request) (*rpc.Reply, unix.Errno) {
	d.dir.pendingCalls++
	answered := sync.OnceFunc(func() { d.dir.pendingCalls-- })
	reply, e := q.call(r, func(reply *rpc.Reply) {
		answered()
		for i := range reply.Entries {
			e := &reply.Entries[i]
			q.cacheEntry(e)
			if _, known := d.dir.names[e.Name]; !known && e.Name != "." && e.Name != ".." {
				d.dir.set(e.Name, dentry{file: e.File})
			}
		}
	})
	if e != unix.EINTR {
		answered()
	}
	return reply, e
}

// find is the node that a name in a held directory leads to, with attributes; nil if there is none.
func (q *request) find(d *inode, name string) (*inode, unix.Errno) {
	if len(name) > rpc.MaxName {
		return nil, unix.ENAMETOOLONG
	}
	for range 3 {
		found, known := d.dir.names[name]
		if n := q.handles[found.file]; n != nil && n.hasAttr() || found.file == "" && (known || d.dir.complete) {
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
	// The server says something else than it has: its disk was changed past it.
	d.fresh = false
	return nil, unix.ESTALE
}

// holdDir is hold for a directory in which a name is wanted.
func (q *request) holdDir(d *inode, mode token.Mode) unix.Errno {
	if d.dir == nil {
		return unix.ENOTDIR
	}
	if e := q.hold(d, mode); e != 0 || !d.isRemovedDir() {
		return staleToENOENT(e)
	}
	return unix.ENOENT
}

// absent is the error for a name whose file or directory is gone.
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
	for e == 0 && n != nil && n != measured && n.sizeUnsettled() {
		q.detach()
		if measured, size = n, q.kernelSize(n); q.stopped() {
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
		q.Entry(&fuse.Entry{EntryTTL: forever})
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

// named is the entry of a name for the kernel.
func (c *Client) namedEntry(d *inode, name string, n *inode) *fuse.Entry {
	c.recordDentry(d, name, n.handle)
	n.parent, n.name = d, name
	e := c.entry(n)
	if _, replaying := c.replayTargets[replayName{d.id, name}]; replaying { // an echo may be about to move it
		e.EntryTTL = 0
	}
	return e
}
