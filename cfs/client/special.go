package client

import (
	"context"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
	"ssi/internal/special"
)

// This file implements sockets and FIFOs; see package special.

const (
	// bindDirBits marks the node ID of a synthetic directory in which a socket is bound. The bits from depthShift up
	// hold its depth, and the lower bits the socket's node ID.
	bindDirBits = syntheticBase | 1<<61 | 1
	depthShift  = 54
)

// hooked reports whether uses of n must be reported to Config.Hook, in which case the kernel must not cache its
// attributes. The kernel alone handles a socket on its home: the node where it was created, or to which it migrated
// with its process.
func (c *Client) hooked(n *inode) bool {
	kind := rpc.Type(n.handle)
	return c.config.Hook != nil && (kind == unix.S_IFIFO || kind == unix.S_IFSOCK && !n.bound)
}

// hook calls Config.Hook for a Getattr. An error becomes the result of the caller's system call.
func (q *request) hook(n *inode) unix.Errno {
	if !q.hooked(n) || q.hookCalled || q.PID == 0 {
		return 0
	}
	q.hookCalled = true
	u := special.Use{Name: n.path(), Fifo: rpc.Type(n.handle) == unix.S_IFIFO, TID: int(q.PID), ID: q.Unique}
	signalled := q.Context(context.Background()).Done()
	q.detach()
	q.mu.Unlock()
	u.Call = q.systemCall(q.PID)
	uses := u.Parse()
	if q.mu.Lock(); q.stopped() {
		return errStopped
	} else if !uses {
		return 0
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var verdict unix.Errno
	done, hook := make(chan struct{}), q.config.Hook
	q.jobs.Go(func() {
		defer close(done)
		verdict = hook(ctx, n.handle, u, signalled)
	})
	if e := q.wait(done); e != 0 {
		return e
	}
	return verdict
}

// path returns the path of n as last reported to the kernel. It may be incomplete.
func (n *inode) path() (name string) {
	for ; n.parent != nil && len(name) < unix.PathMax; n = n.parent {
		name = path.Join(n.name, name)
	}
	return name
}

// isControlName reports whether a name in a directory is reserved for package special.
func isControlName(dir uint64, name string) bool {
	return dir == fuse.Root && strings.HasPrefix(name, special.Prefix)
}

// isControlRequest reports whether answerControl handles the request.
func (q *request) isControlRequest() bool {
	return q.Op == fuse.Lookup && isControlName(q.Node, q.Name) ||
		q.Node&bindDirBits == bindDirBits && (q.Op == fuse.Lookup || q.Op == fuse.Mknod)
}

// answerControl answers the iod daemon's requests for control names. The kernel may not cache the replies, so other
// processes cannot find these names.
func (q *request) answerControl() unix.Errno {
	n, depth := q.inodes[q.Node&(1<<depthShift-1)>>1], int(q.Node>>depthShift&special.MaxDepth)-1
	if q.Node == fuse.Root {
		handle, parsedDepth, ok := special.Parse(q.Name)
		if n, depth = q.handles[handle], parsedDepth; !ok || q.UID != 0 {
			return unix.ENOENT
		} else if depth == 0 && rpc.Type(handle) == unix.S_IFSOCK {
			return q.controlEntry(q.getInode(handle))
		} else if n == nil || !n.bound && rpc.Type(handle) != unix.S_IFIFO &&
			(depth == special.Here || rpc.Type(handle) != unix.S_IFSOCK) {
			return unix.ENOENT
		}
	} else if depth == 0 && q.Op == fuse.Lookup {
		return unix.ENOENT
	}
	switch {
	case q.UID != 0 || n == nil || n.id == 0:
		return unix.ENOENT
	case depth > 0:
		dir := bindDirBits | uint64(depth)<<depthShift | n.id<<1
		q.Entry(&fuse.Entry{Node: dir, Attr: syntheticAttr(dir)})
		return 0
	}
	return q.controlEntry(n)
}

func (q *request) controlEntry(n *inode) unix.Errno {
	if q.awaitUnlinker(n); q.stopped() {
		return errStopped
	}
	if e := q.hold(n, token.Read); e != 0 && (e != unix.ESTALE || !n.gone || n.id == 0) {
		return e
	}
	e := q.entry(n)
	e.EntryTTL = 0
	q.Entry(e)
	return 0
}

// isHomeXattr reports whether the request is for special.HomeAttribute of a socket.
func (q *request) isHomeXattr(n *inode) bool {
	return q.Name == special.HomeAttribute && rpc.Type(n.handle) == unix.S_IFSOCK && q.config.Hook != nil
}

func (q *request) answerHomeXattr(n *inode) unix.Errno {
	switch {
	case q.Op != fuse.Getxattr:
		n.bound = q.Op == fuse.Setxattr
		q.saveInode(n)
		q.invalidateAttr(n)
	case n.bound:
		q.Xattr([]byte(special.FileOf(q.config.Root, n.handle)))
	default:
		return unix.ENODATA
	}
	return 0
}
