package client

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// subdirectories returns how much a name for n adds to the link count of its parent.
func (n *inode) subdirectories() int {
	if n.dir != nil {
		return 1
	}
	return 0
}

// applyDirChange updates the cached listing and attributes of a directory after a change to its entries.
func (n *inode) applyDirChange(ch *change, now time.Time, subdirectories int) {
	n.dir.dropBuffered()
	n.dir.modified = true
	if ch.answered() {
		return
	}
	n.attr.Mtime, n.attr.Ctime = now, now
	if n.attr.Nlink > 1 { // Btrfs does not count subdirectories
		n.attr.Nlink = uint32(int(n.attr.Nlink) + subdirectories)
	}
}

// releaseUnlinked returns the token of a file without links if disk space is low, so that the server frees it now.
// Otherwise the space is freed only when the kernel forgets the inode, possibly after the program's next change. The
// request must no longer need its tokens.
func (q *request) releaseUnlinked(n *inode) {
	if q.credit == 0 && n.attr.Nlink == 0 && n.opens == 0 {
		q.unpin()
		q.revoke(n, token.None)
	}
}

func (q *request) hardlink(d *inode) unix.Errno {
	n, resumed := q.inodes[q.NodeIn().Node], q.takePriorChange()
	if n == nil || d.dir == nil {
		return unix.ESTALE
	}
	q.noteCaller(n)
	if e := q.holdAll(d.handle, n.handle); e != 0 {
		return staleToENOENT(e)
	}
	var e unix.Errno
	if resumed != nil {
		e = q.await(resumed)
	} else {
		e = q.addLink(d, n)
	}
	if e == 0 && n.resizing {
		q.detach()
		if q.sleepWhileResizing(n); q.stopped() {
			return errStopped
		}
		e = noRestart(q.checkSession())
	}
	if e == 0 {
		n.linkable = false
		q.expectSize(n, false)
		q.Entry(q.namedEntry(d, q.Name, n))
	}
	return e
}

// addLink gives a held file a name in a held directory.
func (q *request) addLink(d, n *inode) unix.Errno {
	const safeLinkCount = 1000 // supported by every file system
	switch other, e := q.findNew(d, q.Name); {
	case e != 0 || other != nil:
		return cmp.Or(e, unix.EEXIST)
	case n.attr.Nlink == 0 && !n.linkable:
		return unix.ENOENT
	}
	if e := q.awaitLogSpace(0); e != 0 {
		return e
	}
	r := &rpc.Request{Op: rpc.Link, File: n.handle, Dir: d.handle, Name: q.Name, UID: q.UID, Time: time.Now()}
	ch, e := q.submit(r, n.attr.Nlink < safeLinkCount)
	if e != 0 {
		return e
	}
	d.applyDirChange(ch, r.Time, 0)
	if !ch.answered() {
		n.attr.Nlink++
	}
	return 0
}

func (q *request) unlink(d *inode) unix.Errno {
	if ch := q.takePriorChange(); ch != nil {
		return q.await(ch)
	}
	p := &operand{dir: d, name: q.Name}
	if e := q.holdOperands(p); e != 0 {
		return e
	}
	n, stale := p.inode, p.stale()
	switch e := q.mayRemove(p); {
	case e != 0 || n == nil:
		return cmp.Or(e, unix.ENOENT)
	case n.dir != nil && q.Op == fuse.Unlink:
		return unix.EISDIR
	case n.dir == nil && q.Op == fuse.Rmdir:
		return unix.ENOTDIR
	}
	r := &rpc.Request{Op: rpc.Unlink, File: n.handle, Dir: d.handle, Name: q.Name, Time: time.Now()}
	ch, e := q.submitUnlink(r, n, n.dir == nil || n.dir.complete && n.dir.negative == len(n.dir.names))
	if e == 0 {
		q.removeDentry(d, q.Name)
		d.applyDirChange(ch, r.Time, -n.subdirectories())
		q.dropLink(ch, n, stale)
		q.releaseUnlinked(n)
	}
	return e
}
