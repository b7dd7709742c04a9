package client

import (
	"cmp"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// place is a name in a directory, and what it leads to.
type place struct {
	dir       *node
	name      string
	node      *node
	confirmed bool // the kernel was told its links
}

// holdPlaces holds the write tokens of directories, and of what names in them lead to. Which those are is known only
// under the former, and they may come first in the order: then it begins again with what it has learnt.
func (q *request) holdPlaces(places ...*place) unix.Errno {
	var guess []rpc.Handle
	for {
		held := slices.Clone(guess)
		for _, p := range places {
			if p.dir == nil || p.dir.dir == nil {
				return unix.ENOTDIR
			}
			held = append(held, p.dir.handle)
		}
		if e := q.holdAll(held...); e == unix.ESTALE && guess != nil {
			guess = nil
			q.unpin()
			continue
		} else if e != 0 {
			return absent(e)
		}
		var more []rpc.Handle
		guess = nil
		for _, p := range places {
			var e unix.Errno
			if p.node, e = q.findNew(p.dir, p.name); e != 0 {
				return e
			} else if p.node == nil {
				continue
			}
			guess = append(guess, p.node.handle)
			if !slices.Contains(q.pinned, p.node) {
				more = append(more, p.node.handle)
			}
		}
		last := q.pinned[len(q.pinned)-1].handle
		if slices.ContainsFunc(more, func(h rpc.Handle) bool { return lockOrder(h, last) < 0 }) {
			q.unpin()
			continue
		}
		if e := q.holdAll(more...); e != 0 {
			return absent(e)
		}
		for _, p := range places {
			if p.node == nil {
				continue
			}
			// It may have been dropped before it was pinned.
			p.node = q.node(p.node.handle)
			if p.node.unconfirmed && p.node.dir == nil && p.node.attr.Nlink > 1 &&
				!p.confirmed {
				// The kernel counts the links down from what it has, and lets nobody link to a file with none.
				q.unpin()
				q.detach()
				q.confirm(p.node)
				p.confirmed = true
				return q.holdPlaces(places...)
			}
		}
		return q.room(0)
	}
}

// stale reports whether the kernel may have another file for the name, and has checked that one.
func (p *place) stale() bool {
	_, wrong := p.dir.dir.faults[p.name]
	return wrong
}

// mayRemove checks what the kernel could not, for a name or an owner that it has wrong: the sticky bit.
func (q *request) mayRemove(p *place) unix.Errno {
	if p.node != nil && (p.stale() || p.node.reowned) && p.dir.attr.Mode&unix.S_ISVTX != 0 && q.UID != 0 &&
		q.UID != p.dir.attr.UID && q.UID != p.node.attr.UID {
		return unix.EPERM
	}
	return 0
}

// subdirectories is by how much a name of n raises the link count of its directory.
func (n *node) subdirectories() int {
	if n.dir != nil {
		return 1
	}
	return 0
}

// edit does to a directory what a change of its names does.
func (d *node) edit(ch *change, now time.Time, subdirectories int) {
	d.dir.edited()
	if ch.answered() {
		return
	}
	d.attr.Mtime, d.attr.Ctime = now, now
	if d.attr.Nlink > 1 { // btrfs does not count them
		d.attr.Nlink = uint32(int(d.attr.Nlink) + subdirectories)
	}
}

// unlinked is called for a file that has lost a name.
func (c *Client) unlinked(ch *change, n *node) {
	c.invalidateAttr(n)
	if n.dir != nil {
		c.vanish(n)
	} else if !ch.answered() {
		n.attr.Nlink--
	}
}

func (q *request) hardlink(d *node) unix.Errno {
	n, resumed := q.nodes[q.NodeIn().Node], q.resumed()
	if n == nil || d.dir == nil {
		return unix.ESTALE
	}
	if e := q.holdAll(d.handle, n.handle); e != 0 {
		return absent(e)
	}
	var e unix.Errno
	if resumed != nil {
		e = q.await(resumed)
	} else if other, err := q.findNew(d, q.Name); err != 0 || other != nil {
		e = cmp.Or(err, unix.EEXIST)
	} else if n.attr.Nlink == 0 && !n.linkable {
		e = unix.ENOENT
	} else if e = q.room(0); e == 0 {
		const sureLinks = 1000
		r := &rpc.Request{Op: rpc.Link, File: n.handle, Dir: d.handle, Name: q.Name, UID: q.UID, Time: time.Now()}
		var ch *change
		if ch, e = q.change(r, n.attr.Nlink < sureLinks); e == 0 {
			d.edit(ch, r.Time, 0)
			if !ch.answered() {
				n.attr.Nlink++
			}
		}
	}
	if e == 0 {
		n.linkable = false
		q.Entry(q.named(d, q.Name, n))
	}
	return e
}

func (q *request) unlink(d *node) unix.Errno {
	if ch := q.resumed(); ch != nil {
		return q.await(ch)
	}
	p := &place{dir: d, name: q.Name}
	if e := q.holdPlaces(p); e != 0 {
		return e
	}
	n := p.node
	switch e := q.mayRemove(p); {
	case e != 0 || n == nil:
		return cmp.Or(e, unix.ENOENT)
	case n.dir != nil && q.Op == fuse.Unlink:
		return unix.EISDIR
	case n.dir == nil && q.Op == fuse.Rmdir:
		return unix.ENOTDIR
	}
	r := &rpc.Request{Op: rpc.Unlink, File: n.handle, Dir: d.handle, Name: q.Name, Time: time.Now()}
	ch, e := q.change(r, n.dir == nil || n.dir.complete && n.dir.absent == len(n.dir.names))
	if e == 0 {
		q.removed(d, q.Name)
		d.edit(ch, r.Time, -n.subdirectories())
		q.unlinked(ch, n)
	}
	return e
}

func (q *request) rename(d *node) unix.Errno {
	in := q.NodeIn()
	from, to := &place{dir: d, name: q.Name}, &place{dir: q.nodes[in.Node], name: q.Name2}
	exchange := in.Flags&unix.RENAME_EXCHANGE != 0
	if ch := q.resumed(); ch != nil && to.dir != nil {
		e := q.await(ch)
		q.wrong(from.dir, from.name, wronglyThere)
		q.wrong(to.dir, to.name, wronglyThere)
		return e
	}
	if e := q.holdPlaces(from, to); e != 0 {
		return e
	}
	n, other, stale := from.node, to.node, from.stale() || to.stale()
	switch e := cmp.Or(q.mayRemove(from), q.mayRemove(to)); {
	case e != 0 || n == nil || other == nil && exchange:
		return cmp.Or(e, unix.ENOENT)
	case other != nil && in.Flags&unix.RENAME_NOREPLACE != 0:
		return unix.EEXIST
	case other == n: // nothing happens, but the kernel did not know
		q.wrong(to.dir, to.name, wronglyThere)
		return 0
	}
	r := &rpc.Request{Op: rpc.Rename, File: n.handle, Dir: d.handle, Name: from.name, ToDir: to.dir.handle,
		ToName: to.name, Flags: in.Flags, UID: q.UID, GID: q.groupIn(d), Time: time.Now()}
	if other != nil {
		r.Other = other.handle
	}
	// Only the server knows whether a directory would come to lie in itself.
	ch, e := q.change(r, n.dir == nil && (other == nil || other.dir == nil) && in.Flags&unix.RENAME_WHITEOUT == 0)
	if e != 0 {
		return e
	}
	q.moved(ch, r.Time, to, n, stale)
	switch {
	case exchange:
		q.moved(ch, r.Time, from, other, stale)
		return 0
	case other != nil:
		q.unlinked(ch, other)
	}
	q.removed(d, from.name)
	d.edit(ch, r.Time, 0)
	if in.Flags&unix.RENAME_WHITEOUT != 0 {
		q.forgetListing(d) // it has the name again
	}
	return 0
}

// moved notes that a node has come to a place, where the kernel now puts what it had for it.
func (c *Client) moved(ch *change, now time.Time, to *place, n *node, stale bool) {
	c.tell(to.dir, to.name, n.handle)
	c.invalidateAttr(n)
	to.dir.edit(ch, now, 0)
	if stale {
		c.wrong(to.dir, to.name, wronglyThere)
	} else {
		n.parent, n.name = to.dir, to.name
	}
	if n.dir != nil && n.dir.listed && n.token != token.None { // it has another ".."
		c.staleListing(n)
	}
}
