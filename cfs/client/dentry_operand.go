package client

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// operand is a name that an unlink or rename acts on, with its directory and inode.
type operand struct {
	dir   *inode
	name  string
	inode *inode
}

// holdOperands resolves the operands, holds the write tokens of their inodes and directories, and waits for log space.
func (q *request) holdOperands(operands ...*operand) unix.Errno {
	e := q.pinOperands(operands)
	for _, p := range operands {
		// The kernel decrements its cached link count, and refuses to link to a file whose count is zero.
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

// pinOperands takes the tokens in lock order. A name can be resolved only under its directory's token, but its inode
// may come earlier in that order. In that case pinOperands starts again with the handles that it has found.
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
			_, e = q.resolveOperands(operands) // an inode may have been dropped before it was pinned
		}
		return e
	}
}

// resolveOperands sets the inodes of operands whose directories are held, and returns their handles.
func (q *request) resolveOperands(operands []*operand) (found []rpc.Handle, e unix.Errno) {
	for _, p := range operands {
		if p.inode, e = q.findNew(p.dir, p.name); e != 0 {
			return nil, e
		}
		if p.inode != nil {
			found = append(found, p.inode.handle)
			p.inode.instantiating = p.inode.instantiating && p.stale() // the caller holds the kernel's inode
		}
	}
	return found, 0
}

// stale reports whether the kernel may have resolved the name to another file, and checked permissions on that file.
func (p *operand) stale() bool {
	_, stale := p.dir.dir.stale[p.name]
	return stale
}

// mayRemove repeats the kernel's sticky-bit check if the kernel may have used a stale dentry or owner.
func (q *request) mayRemove(p *operand) unix.Errno {
	if p.inode != nil && (p.stale() || p.inode.ownerChanged) && p.dir.attr.Mode&unix.S_ISVTX != 0 && q.UID != 0 &&
		q.UID != p.dir.attr.UID && q.UID != p.inode.attr.UID {
		return unix.EPERM
	}
	return 0
}
