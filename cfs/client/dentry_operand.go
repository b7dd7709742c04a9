package client

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// place is a name in a directory, and what it leads to.
type place struct {
	dir  *node
	name string
	node *node
}

// holdPlaces finds what names lead to, and holds the write tokens of that and of their directories, with room for a
// change.
func (q *request) holdPlaces(places ...*place) unix.Errno {
	e := q.lockPlaces(places)
	for _, p := range places {
		// The kernel counts the links down from what it has, and lets nobody link to a file with none.
		if n := p.node; e == 0 && n != nil && n.unconfirmed && n.dir == nil && n.attr.Nlink > 1 {
			q.unpin()
			q.detach()
			q.confirm(n)
			e = q.lockPlaces(places)
		}
	}
	if e != 0 {
		return absent(e)
	}
	return q.room(0)
}

// lockPlaces takes the tokens in order. What the names lead to is known only under those of their directories, and
// may come before these: then it begins again with what it has learnt.
func (q *request) lockPlaces(places []*place) unix.Errno {
	var dirs, guess []rpc.Handle
	for _, p := range places {
		if p.dir == nil || p.dir.dir == nil {
			return unix.ENOTDIR
		}
		dirs = append(dirs, p.dir.handle)
	}
	for ; ; q.unpin() {
		held := slices.Concat(dirs, guess)
		e := q.holdAll(held...)
		if e == unix.ESTALE && guess != nil {
			guess = nil
			continue
		} else if e != 0 {
			return e
		}
		if guess, e = q.findPlaces(places); e != 0 {
			return e
		}
		last := slices.MaxFunc(held, lockOrder)
		more := slices.DeleteFunc(slices.Clone(guess), func(h rpc.Handle) bool { return slices.Contains(held, h) })
		if slices.ContainsFunc(more, func(h rpc.Handle) bool { return lockOrder(h, last) < 0 }) {
			continue
		}
		if e = q.holdAll(more...); e == 0 {
			_, e = q.findPlaces(places) // a node may have been dropped before it was pinned
		}
		return e
	}
}

// findPlaces sets the nodes of places whose directories are held, and returns their handles.
func (q *request) findPlaces(places []*place) (found []rpc.Handle, e unix.Errno) {
	for _, p := range places {
		if p.node, e = q.findNew(p.dir, p.name); e != 0 {
			return nil, e
		}
		if p.node != nil {
			found = append(found, p.node.handle)
			p.node.unborn = p.node.unborn && p.stale() // the caller has it
		}
	}
	return found, 0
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
