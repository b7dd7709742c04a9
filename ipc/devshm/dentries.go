package devshm

import (
	"cmp"
	"context"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// The kernel checks a name at each lookup, but it keeps a removed file until then. It also resolves ".." and getcwd(3)
// without a request, so it must be made to look up a directory that another node has moved.

const (
	// opMoved is the Request with which a node reports that it has moved a directory.
	opMoved = opShare + 33
	// opPath is the Request for the path of a file below the root.
	opPath = opShare + 34
	// maxChanged is the maximum number of queued names, and of queued directories.
	maxChanged = 1024
)

type dentry struct {
	dir  uint64
	name string
}

// forgetName has the kernel forget a name that another node has changed, and so the file if nobody uses it.
func (s *Server) forgetName(dir uint64, name []byte) {
	select {
	case s.changed <- dentry{dir, string(name)}:
	default: // it does so when it looks again
	}
}

// forgetNames serves forgetName until the file system ends.
func (s *Server) forgetNames() {
	for {
		select {
		case d := <-s.changed:
			_ = s.conn.InvalidateEntry(d.dir, d.name) // it fails if the kernel has neither
		case <-s.serves.Done():
			return
		}
	}
}

// path returns the path of a named file below the root.
func (t *tmpfs) path(node uint64) (string, error) {
	fd, err := unix.OpenByHandleAt(t.root, handleOf(node), unix.O_PATH|unix.O_CLOEXEC)
	if err != nil {
		return "", err
	}
	defer func() { _ = unix.Close(fd) }()
	if a, err := describe(fd, node); err != nil || a.GetLinks() == 0 {
		return "", cmp.Or[error](err, unix.ESTALE)
	}
	root, err := os.Readlink(pathOf(t.root))
	if err != nil {
		return "", err
	}
	path, err := os.Readlink(pathOf(fd))
	return strings.TrimPrefix(strings.TrimPrefix(path, root), "/"), err
}

// reportMove tells the other nodes that the caller has renamed a file, if that is a shared directory.
func (q request) reportMove(a *Attr) error {
	if a.kind() != unix.S_IFDIR || homeOf(a.GetNode()) == 0 && !q.s.tmpfs.inSharedTree(a.GetNode()) {
		return nil
	}
	q.Detach()
	_, err := q.s.askOthers(q.ctx, &Request{Op: uint32(opMoved), Node: q.s.global(a.GetNode())})
	return err
}

// serveMoved answers opMoved. It must not wait for the lookup: a rename on this node may hold the locks for that, and
// wait for the caller.
func (s *Server) serveMoved(ctx context.Context, dir uint64) error {
	if homeOf(dir) == s.host.Self {
		dir = s.own(dir)
	}
	if dir == 0 || !s.conn.Knows(dir) {
		return nil
	}
	select {
	case s.moved <- dir:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// followMoves looks up the moved directories until ctx ends.
func (s *Server) followMoves(ctx context.Context) {
	for {
		select {
		case dir := <-s.moved:
			if err := s.followMove(ctx, dir); err != nil && ctx.Err() == nil {
				s.host.Log.Warn("a directory in /dev/shm keeps its old path here until its new one is used",
					"op", "devshm", "inode", s.inode(dir), "err", err)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (s *Server) followMove(ctx context.Context, dir uint64) (err error) {
	ctx, cancel := context.WithTimeout(ctx, rejoinTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		var reply *Reply
		if reply, err = s.do(ctx, homeOf(dir), &Request{Op: uint32(opPath), Node: dir}, func() {}); err != nil {
			return unlessGone(err)
		}
		// This fails if the path has changed again, or if a rename holds a lock (__d_unalias in fs/dcache.c).
		if err = s.inView(ctx, func() error { return lookUp(string(reply.GetData())) }); err == nil {
			break
		}
	}
	return err
}

func lookUp(path string) error {
	fd, err := unix.Openat2(unix.AT_FDCWD, Dir+"/"+path,
		&unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
