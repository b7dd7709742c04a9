package client

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// create handles all requests that create a file.
func (q *request) create(d *inode) unix.Errno {
	resumed := q.takePriorChange()
	if resumed != nil && q.Op != fuse.Tmpfile {
		if e := q.await(resumed); e != 0 {
			return e
		}
	}
	if e := q.holdDir(d, token.Write); e != 0 {
		return e
	}
	in, name := fuse.OpenIn{Mode: unix.S_IFLNK | 0o777}, q.Name
	if q.Op != fuse.Symlink {
		in = q.OpenIn()
	}
	if q.Op == fuse.Mkdir {
		in.Mode |= unix.S_IFDIR
	}
	var n *inode
	var e unix.Errno
	if q.Op == fuse.Tmpfile {
		name = ""
	} else if n, e = q.findNew(d, name); e == 0 && n != nil && resumed == nil {
		e = q.openExisting(n, in.Flags)
	}
	if e == 0 && n == nil {
		n, e = q.makeFile(d, name, in)
	}
	opens := q.Op == fuse.Create || q.Op == fuse.Tmpfile
	if e == 0 && opens && n.pins == 0 {
		if e = q.hold(n, token.Write); e != 0 {
			q.requireRefresh(d) // the kernel will not learn of the new name
		}
	}
	if e != 0 {
		return e
	}
	n.bound = rpc.Type(n.handle) == unix.S_IFSOCK
	var entry *fuse.Entry
	if name != "" {
		entry = q.namedEntry(d, name, n)
	} else {
		n.linkable = true
		entry = q.entry(n)
		entry.Attr.Nlink = 1 // the kernel decrements it
	}
	if opens && name != "" {
		q.allowAttrCaching(n, entry)
	}
	if opens {
		q.Created(entry, q.registerOpen(n, in.Flags))
	} else {
		q.Entry(entry)
	}
	return 0
}

// findNew is like find, for a name that is about to be created.
func (q *request) findNew(d *inode, name string) (*inode, unix.Errno) {
	if d.id == fuse.Root && name == rpc.StateDir || isControlName(d.id, name) {
		return nil, unix.EPERM
	} else if d.isRemovedDir() {
		return nil, unix.ENOENT
	}
	return q.find(d, name)
}

// openExisting handles a name that another node has created since the kernel's lookup. The kernel assumes that the
// file is new, so it neither checks permissions nor truncates. Where that matters, ESTALE makes it retry.
func (q *request) openExisting(n *inode, flags uint32) unix.Errno {
	if q.Op != fuse.Create || flags&unix.O_EXCL != 0 {
		return unix.EEXIST
	}
	if rpc.Type(n.handle) != unix.S_IFREG {
		return unix.ESTALE
	}
	if e := cmp.Or(q.holdData(n, token.Write), q.awaitLogSpace(0)); e != 0 {
		return e
	}
	if a := &n.attr; n.backing != 0 || n.busy(rpc.Executing) || a.Mode&setID != 0 ||
		q.UID != 0 && (q.UID != a.UID || a.Mode&0o600 != 0o600) {
		return unix.ESTALE
	}
	if flags&unix.O_TRUNC == 0 || n.attr.Size == 0 {
		return 0
	}
	r := &rpc.Request{Op: rpc.Setattr, File: n.handle, Flags: rpc.SetSize | rpc.SetMtime, Time: time.Now()}
	q.dropCaches(n)
	_, e := q.submit(r, false)
	return e
}

// makeFile creates a file in a held directory. If possible it uses a spare inode, which it pins.
func (q *request) makeFile(d *inode, name string, in fuse.OpenIn) (*inode, unix.Errno) {
	r := &rpc.Request{Op: rpc.Create, Dir: d.handle, Name: name, Mode: in.Mode, UID: q.UID, GID: q.groupIn(d),
		Rdev: in.Rdev, Flags: in.Umask, Data: []byte(q.Name2)}
	kind := in.Mode & unix.S_IFMT
	if kind == unix.S_IFDIR {
		r.Mode |= d.attr.Mode & unix.S_ISGID
	}
	pool := &sparePool{refusedAt: time.Now()}
	if d.traits&rpc.Unusual == 0 && kind == unix.S_IFREG {
		pool = &q.spares[0]
	} else if d.traits&rpc.Unusual == 0 && kind == unix.S_IFDIR {
		pool = &q.spares[1]
	}
	for {
		if e := q.awaitLogSpace(len(r.Data)); e != 0 {
			return nil, e
		}
		q.refillSpares(pool, kind)
		if len(pool.inodes) > 0 || !pool.refilling {
			break
		}
		if e := q.wait(q.changed.next()); e != 0 {
			return nil, e
		}
	}
	r.Time = time.Now()
	if len(pool.inodes) == 0 {
		return q.createOnServer(d, r)
	}
	spare := pool.inodes[0]
	pool.inodes = pool.inodes[1:]
	r.File, r.ToName, r.Mode = spare.File, spare.Name, r.Mode&^in.Umask
	n := q.getInode(spare.File)
	n.attr, n.token, n.fresh, n.pins, q.pinned = spare.Attr, token.Write, true, 1, append(q.pinned, n)
	applySetattr(&n.attr, &rpc.Request{Flags: ^uint32(rpc.SetSize), Mode: r.Mode, UID: r.UID, GID: r.GID, Time: r.Time,
		Atime: r.Time}, r.Time)
	if n.dir != nil {
		n.dir.complete = true
	} else {
		n.temporary, n.othersKnownIn = createsTemporary(q.Op, in), q.connections
		q.setContent(n, nil)
		if name == "" {
			n.attr.Nlink = 0
		}
	}
	ch, e := q.submit(r, true)
	if e != 0 {
		if ch.answered() {
			q.markGone(n)
		}
		return nil, e
	}
	if name != "" {
		d.applyDirChange(ch, r.Time, n.subdirectories())
	}
	return n, 0
}

// groupIn returns the group of a file that the caller creates in d (inode_init_owner in fs/inode.c).
func (q *request) groupIn(d *inode) uint32 {
	if d.attr.Mode&unix.S_ISGID != 0 {
		return d.attr.GID
	}
	return q.GID
}

// createOnServer asks the server to create a file, and waits for the result.
func (q *request) createOnServer(d *inode, r *rpc.Request) (*inode, unix.Errno) {
	ch, e := q.submit(r, false)
	if e != 0 {
		return nil, e
	}
	if r.Name == "" {
		if len(ch.entries) < 2 { // the server restarted and no longer knows which inode it created
			return nil, errRestart
		}
		q.cacheEntry(&ch.entries[0])
		return q.getInode(ch.entries[0].File), 0
	}
	d.dir.dropBuffered()
	var n *inode
	_, e = q.call(&rpc.Request{Op: rpc.Lookup, File: d.handle, Names: []string{r.Name}}, func(reply *rpc.Reply) {
		q.cacheEntry(&reply.Entries[0])
		n = q.handles[reply.Entries[0].File]
	})
	if e == 0 && n == nil {
		e = unix.EIO
	}
	if e != 0 {
		q.requireRefresh(d)
		return nil, e
	}
	return n, 0
}
