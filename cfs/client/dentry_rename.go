package client

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

func (q *request) rename(d *inode) unix.Errno {
	in := q.NodeIn()
	from, to := &operand{dir: d, name: q.Name}, &operand{dir: q.inodes[in.Node], name: q.Name2}
	exchange := in.Flags&unix.RENAME_EXCHANGE != 0
	if ch := q.takePriorChange(); ch != nil && to.dir != nil {
		e := q.await(ch)
		q.markStale(from.dir, from.name, stalePositive)
		q.markStale(to.dir, to.name, stalePositive)
		return e
	}
	if e := q.holdOperands(from, to); e != 0 {
		return e
	}
	n, other, stale := from.inode, to.inode, from.stale() || to.stale()
	switch e := cmp.Or(q.mayRemove(from), q.mayRemove(to)); {
	case e != 0 || n == nil || other == nil && exchange:
		return cmp.Or(e, unix.ENOENT)
	case other != nil && in.Flags&unix.RENAME_NOREPLACE != 0:
		return unix.EEXIST
	case other == n: // a no-op, but the kernel did not know that
		q.markStale(to.dir, to.name, stalePositive)
		return 0
	}
	r := &rpc.Request{Op: rpc.Rename, File: n.handle, Dir: d.handle, Name: from.name, ToDir: to.dir.handle,
		ToName: to.name, Flags: in.Flags, UID: q.UID, GID: q.GID, Time: time.Now()}
	if other != nil {
		r.Other = other.handle
	}
	// Only the server knows whether a directory would become its own descendant.
	safe := n.dir == nil && (other == nil || other.dir == nil) && in.Flags&unix.RENAME_WHITEOUT == 0
	ch, e := q.submitUnlink(r, other, safe)
	if e != 0 {
		return e
	}
	q.applyRename(ch, r.Time, to, n, stale)
	switch {
	case exchange:
		q.applyRename(ch, r.Time, from, other, stale)
		return 0
	case other != nil:
		q.dropLink(ch, other, stale)
	}
	q.removeDentry(d, from.name)
	d.applyDirChange(ch, r.Time, 0)
	if in.Flags&unix.RENAME_WHITEOUT != 0 {
		q.forgetListing(d) // the whiteout takes the old name
	}
	if other != nil {
		q.releaseUnlinked(other)
	}
	return 0
}

// applyRename records that n has a new name. The kernel moves its cached dentry there, even if that is stale.
func (c *Client) applyRename(ch *change, now time.Time, to *operand, n *inode, stale bool) {
	c.recordDentry(to.dir, to.name, n.handle)
	c.invalidateAttr(n)
	to.dir.applyDirChange(ch, now, 0)
	if stale {
		c.markStale(to.dir, to.name, stalePositive)
	} else {
		n.parent, n.name = to.dir, to.name
	}
	if n.dir != nil && n.token != token.None { // its ".." has changed
		c.invalidateListing(n)
	}
}
