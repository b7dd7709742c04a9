package devshm

import (
	"cmp"
	"context"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// The kernel checks a name at each lookup, but it keeps a removed file until then. It also resolves ".." and getcwd(3)
// without a request, so it must be made to look up a directory that another node has moved, and to forget one that
// another node has removed.

const (
	// opMoved is the Request with which a node reports that it has moved a directory.
	opMoved = opShare + 33
	// opPath is the Request for the path of a file below the root.
	opPath = opShare + 34
	// opRemoved is the Request with which a node reports that it has removed the directory Name from Node.
	opRemoved = opShare + 35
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

// startForgetting runs forgetNames on a thread with its own descriptors. That thread waits uninterruptibly for the
// lock of a directory, whose holder may wait for another node. If the daemon is killed then, the thread must not keep
// the connections open: the other node would go on using them, and never answer.
func (s *Server) startForgetting() {
	ready := make(chan error)
	s.forgetting.Go(func() {
		_ = sys.OnThread(func() error {
			ready <- sys.Control(s.conn.File(), sys.KeepOnly)
			s.forgetNames()
			return nil
		})
	})
	if err := <-ready; err != nil {
		s.host.Log.Warn("calls in /dev/shm can fail if iod is killed", "op", "devshm", "err", err)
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
// replaced is the directory that had the new name, or nil.
func (q request) reportMove(a, replaced *Attr) error {
	if a.kind() != unix.S_IFDIR || !q.s.sharedDirectory(a.GetNode()) {
		return nil
	}
	q.Detach()
	_, err := q.s.askOthers(q.ctx, &Request{Op: uint32(opMoved), Node: q.s.global(a.GetNode()),
		Replaced: q.s.global(replaced.GetNode())})
	return err
}

// sharedDirectory reports whether all nodes see a directory.
func (s *Server) sharedDirectory(dir uint64) bool {
	return homeOf(dir) != 0 || s.tmpfs.inSharedTree(dir)
}

// removeAt executes the Unlink r at the home of the file at, which is the removed file or its directory. It reports
// the removal of a shared directory to the other nodes.
func (q request) removeAt(at uint64, r *Request) error {
	report := q.Op == fuse.Rmdir && q.s.sharedDirectory(at)
	_, err := q.do(homeOf(at), r)
	if err != nil || !report {
		return err
	}
	q.Detach()
	_, err = q.s.askOthers(q.ctx, &Request{Op: uint32(opRemoved), Node: q.s.global(q.Node), Name: r.GetName()})
	return err
}

// serveRemoved answers opRemoved. Like serveMoved, it does not wait for the kernel.
func (s *Server) serveRemoved(ctx context.Context, r *Request) error {
	select {
	case s.changed <- dentry{s.kernelID(r.GetNode()), string(r.GetName())}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// kernelID converts a node ID from another node's request to the one that this kernel uses, or 0 if the file is gone.
func (s *Server) kernelID(node uint64) uint64 {
	if homeOf(node) == s.host.Self {
		return s.own(node)
	}
	return node
}

// serveMoved answers opMoved. It must not wait for the lookup: a rename on this node may hold the locks for that, and
// wait for the caller.
func (s *Server) serveMoved(ctx context.Context, r *Request) error {
	dir, replaced := s.kernelID(r.GetNode()), s.kernelID(r.GetReplaced())
	if dir == 0 || !s.conn.Knows(dir) && (replaced == 0 || !s.conn.Knows(replaced)) {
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
