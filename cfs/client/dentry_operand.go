package client

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// place is a name in a directory, and what it leads to.
type operand struct {
	dir   *inode
	name  string
	inode *inode
}

// holdPlaces finds what names lead to, and holds the write tokens of that and of their directories, with room for a
// change.
func (q *request) holdOperands(operands ...*operand) unix.Errno {
	e := q.pinOperands(operands)
	for _, p := range operands {
		// The kernel counts the links down from what it has, and lets nobody link to a file with none.
		if n := p.inode; e == 0 && n != nil && n.unconfirmed && n.dir == nil && n.attr.Nlink > 1 {
			q.unpin()
			q.detach()
			q.confirmAttr(n)
			e = q.pinOperands(operands)
		}
	}
	if e != 0 {
		return staleToENOENT(e)
	}
	return q.awaitLogSpace(0)
}

// lockPlaces takes the tokens in order. What the names lead to is known only under those of their directories, and
// may come before these: then it begins again with what it has learnt.
func (q *request) pinOperands(operands []*operand) unix.Errno {
	var dirs, guess []rpc.Handle
	for _, p := range operands {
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
		if guess, e = q.resolveOperands(operands); e != 0 {
			return e
		}
		last := slices.MaxFunc(held, lockOrder)
		more := slices.DeleteFunc(slices.Clone(guess), func(h rpc.Handle) bool { return slices.Contains(held, h) })
		if slices.ContainsFunc(more, func(h rpc.Handle) bool { return lockOrder(h, last) < 0 }) {
			continue
		}
		if e = q.holdAll(more...); e == 0 {
			_, e = q.resolveOperands(operands) // a node may have been dropped before it was pinned
		}
		return e
	}
}

// findPlaces sets the nodes of places whose directories are held, and returns their handles.
func (q *request) resolveOperands(operands []*operand) (found []rpc.Handle, e unix.Errno) {
	for _, p := range operands {
		if p.inode, e = q.findNew(p.dir, p.name); e != 0 {
			return nil, e
		}
		if p.inode != nil {
			found = append(found, p.inode.handle)
			p.inode.instantiating = p.inode.instantiating && p.stale() // the caller has it
		}
	}
	return found, 0
}

// stale reports whether the kernel may have another file for the name, and has checked that one.
func (p *operand) stale() bool {
	_, stale := p.dir.dir.stale[p.name]
	return stale
}

// mayRemove checks what the kernel could not, for a name or an owner that it has wrong: the sticky bit.
func (q *request) mayRemove(p *operand) unix.Errno {
	if p.inode != nil && (p.stale() || p.inode.ownerChanged) && p.dir.attr.Mode&unix.S_ISVTX != 0 && q.UID != 0 &&
		q.UID != p.dir.attr.UID && q.UID != p.inode.attr.UID {
		return unix.EPERM
	}
	return 0
}
