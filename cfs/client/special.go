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

// Sockets and fifos, as package special says.

const (
	// A phantom with this bit is a directory in which a socket is bound. It has its depth from depthShift on, and
	// below that the socket's node.
	bindDirBits = syntheticBase | 1<<61 | 1
	depthShift  = 54
)

// hooked reports whether Config.Hook is to hear of the uses of a node, so that the kernel must not keep its
// attributes. On the home of a socket, where it was made or has followed its process, all is the kernel's.
func (c *Client) hooked(n *inode) bool {
	kind := rpc.Type(n.handle)
	return c.config.Hook != nil && (kind == unix.S_IFIFO || kind == unix.S_IFSOCK && !n.bound)
}

// hook is for a Getattr, whose error is that of the caller's system call.
func (q *request) hook(n *inode) unix.Errno {
	if !q.hooked(n) || q.hookCalled || q.PID == 0 {
		return 0
	}
	q.hookCalled = true
	u := special.Use{Name: n.path(), Fifo: rpc.Type(n.handle) == unix.S_IFIFO, TID: int(q.PID)}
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

// path is where the kernel has last been told of a node, as far as that is known.
func (n *inode) path() (name string) {
	for ; n.parent != nil && len(name) < unix.PathMax; n = n.parent {
		name = path.Join(n.name, name)
	}
	return name
}

// secret reports whether a name in a directory is one of package special.
func isControlName(dir uint64, name string) bool {
	return dir == fuse.Root && strings.HasPrefix(name, special.Prefix)
}

// aboutSecret reports whether the request is for answerSecret.
func (q *request) isControlRequest() bool {
	return q.Op == fuse.Lookup && isControlName(q.Node, q.Name) ||
		q.Node&bindDirBits == bindDirBits && (q.Op == fuse.Lookup || q.Op == fuse.Mknod)
}

// answerSecret answers the role iod. The kernel is to believe none of it for any time, so nobody else finds these
// names.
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
	if e := q.hold(n, token.Read); e != 0 && (e != unix.ESTALE || !n.gone || n.id == 0) {
		return e
	}
	e := q.entry(n)
	e.EntryTTL = 0
	q.Entry(e)
	return 0
}

// aboutHome reports whether a request for an extended attribute is for answerHome.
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
