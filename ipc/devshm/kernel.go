package devshm

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/rate"
)

// rootTime is how long the kernel believes the attributes of /dev/shm itself, which each path needs.
const rootTime = time.Second

// handle answers a request of the kernel.
func (s *Server) handle(ctx context.Context, r *fuse.Request) {
	q, answered := request{s: s, Request: r}, func() {}
	switch r.Op { // these have a different result if they are repeated
	case fuse.Write, fuse.Create, fuse.Mknod, fuse.Mkdir, fuse.Symlink, fuse.Unlink, fuse.Rmdir, fuse.Rename,
		fuse.Rename2, fuse.Link, fuse.Setxattr, fuse.Removexattr:
		q.origin, answered = s.beginOrigin(r)
		defer s.host.Sections.Enter(r.Detach)()
	}
	waiting, end := s.requestContext(ctx, r)
	defer end()
	q.ctx = rate.WithUser(waiting, r.UID)
	if r.Op == fuse.Release {
		q.releaseLocks()
	}
	if homeOf(r.Node) != 0 && r.Op != fuse.Flush {
		r.Detach()
	}
	err := q.awaitLease()
	if err == nil {
		defer s.beginChange(q.changesFile())()
		err = q.checkHolder()
	}
	if err == nil {
		err = q.dispatch()
	}
	if ctx.Err() == nil { // else it is for the next role, if it has no answer
		r.Error(s.errnoFor(r.Op, r.Node, err))
		answered()
	}
}

func (q request) dispatch() (err error) {
	switch q.Op {
	case fuse.Lookup:
		err = q.lookup()
	case fuse.Getattr, fuse.Statx, fuse.Setattr:
		err = q.attributes()
	case fuse.Create, fuse.Tmpfile, fuse.Mknod, fuse.Mkdir, fuse.Symlink:
		err = q.make()
	case fuse.Unlink, fuse.Rmdir:
		err = q.remove()
	case fuse.Rename, fuse.Rename2:
		err = q.rename()
	case fuse.Link:
		err = q.link()
	case fuse.Open:
		err = q.open()
	case fuse.Release:
		q.release()
	case fuse.Read, fuse.Write, fuse.Fallocate, fuse.Lseek:
		if q.Op == fuse.Read && q.IO().How&fuse.ReadOwner == 0 {
			err = q.fillCache()
		} else {
			err = q.transfer()
		}
	case fuse.CopyFileRange:
		err = q.copyRange()
	case fuse.Getlk, fuse.Setlk, fuse.Setlkw:
		err = q.lock()
	case fuse.Flush:
		err = q.unlockOwner(lockOwner{Number: q.CloseIn().Owner})
	case fuse.Ioctl:
		err = q.ioctl()
	case fuse.Opendir, fuse.Readdir, fuse.Releasedir:
		err = q.list()
	case fuse.Readlink:
		err = q.readlink()
	case fuse.Getxattr, fuse.Listxattr, fuse.Setxattr, fuse.Removexattr:
		err = q.xattr()
	case fuse.Statfs:
		var st unix.Statfs_t
		if err = unix.Fstatfs(q.s.tmpfs.root, &st); err == nil {
			q.Statfs(&st)
		}
	default:
		err = unix.ENOSYS
	}
	return err
}

// request is one of the kernel. Its methods leave it without an answer if that is only an error number.
type request struct {
	s   *Server
	ctx context.Context
	*fuse.Request
	origin *Origin // nil unless it must take effect once
}

// do has a request done at a home; 0 is this node.
func (q request) do(home id.Node, r *Request) (*Reply, error) {
	return q.s.do(q.ctx, home, r, q.Detach)
}

// do is request.do for any caller. It calls blocking before it waits.
func (s *Server) do(ctx context.Context, home id.Node, r *Request, blocking func()) (*Reply, error) {
	if home == 0 {
		reply := s.execute(ctx, s.host.Self, r, blocking)
		return reply, reply.err()
	}
	blocking()
	return s.ask(ctx, home, r)
}

func (r *Reply) err() error {
	if r.GetErrno() != 0 {
		return unix.Errno(r.GetErrno())
	}
	return nil
}

// ask has another node do a request.
func (s *Server) ask(ctx context.Context, home id.Node, r *Request) (*Reply, error) {
	reply := &Reply{}
	var err error
	switch op := fuse.Op(r.GetOp()); {
	case (op == fuse.Read || op == fuse.Write || op == fuse.Fallocate || op == fuse.Setattr || op == opShare) &&
		s.lostLocks(r.GetNode()):
		return nil, ioError("this node has lost a lock on the file")
	case op == fuse.Write && r.GetFlags()&unix.O_APPEND != 0, op == fuse.Unlink, op == fuse.Rename, op == fuse.Link,
		op == fuse.Setxattr, op == fuse.Removexattr, op == fuse.Create, op == fuse.Mknod, op == fuse.Mkdir,
		op == fuse.Symlink:
		err = s.askOnce(ctx, home, forWire(r), reply)
	case op == fuse.Write, op == fuse.Setattr, op == fuse.Fallocate, op == fuse.Tmpfile:
		// A late repetition could undo later changes, or leave a file open.
		err = s.host.OnceUnlessRestarted(ctx, home, methodDo, r, reply)
	default:
		err = s.host.Call(ctx, home, methodDo, r, reply)
	}
	switch {
	case errors.Is(err, iod.ErrGone):
		return nil, unix.ESTALE // who has used its name is told that there is none
	case err != nil:
		return nil, ioError(err)
	}
	return reply, reply.err()
}

// entry tells the kernel of a file.
func (s *Server) entry(a *Attr) *fuse.Entry {
	s.held.told(a.GetNode())
	return &fuse.Entry{Node: a.GetNode(), Generation: 1, Attr: s.attr(a)}
}

func (q request) attributes() error {
	r := &Request{Op: uint32(fuse.Getattr), Node: q.Node}
	if q.Op == fuse.Setattr && q.UID == 0 && q.GID == notifyGID {
		if !q.s.beginTouch(q.PID) {
			return unix.EPERM
		}
	} else if q.Op == fuse.Setattr {
		in := q.SetattrIn()
		r.Op, r.Flags, r.Size = uint32(fuse.Setattr), in.Set, in.Size
		r.Attr = &Attr{Mode: in.Mode, Uid: in.UID, Gid: in.GID, Atime: timeOf(in.Atime), Mtime: timeOf(in.Mtime)}
		q.aside()
		if err := q.adjustSetGID(r); err != nil {
			return err
		}
	}
	reply, err := q.do(homeOf(q.Node), r)
	if err == nil && q.Op == fuse.Getattr {
		err = q.checkEndpoint(reply.GetAttr())
	}
	if err != nil {
		return err
	}
	if q.Node == fuse.Root && len(q.s.host.Others()) > 0 {
		reply.Attr.Links = 1 // tells fts(3) and others that the number of subdirectories is unknown
	}
	a, ttl := q.s.attr(reply.GetAttr()), time.Duration(0)
	if q.Node == fuse.Root {
		ttl = rootTime
	}
	if q.Op == fuse.Statx {
		q.Statx(reply.GetAttr().statx(a.Ino), ttl)
	} else {
		q.Attr(&a, ttl)
	}
	return nil
}

// aside is Detach if the content of the file may have to come from other nodes.
func (q request) aside() {
	if o := q.s.pages.Find(q.s.keyOf(q.Node)); o != nil {
		o.Close()
		q.Detach()
	}
}

func (q request) open() error {
	if homeOf(q.Node) == 0 {
		done, err := q.s.admitOpener(q.ctx, q.Node, int(q.PID), q.Detach)
		if err != nil {
			return err
		}
		defer done()
		if q.s.isShared(q.Node) {
			q.Detach()
			if !q.s.supervised(int(q.PID)) && !q.s.awaitUnshared(q.ctx, q.Node, int(q.PID)) {
				return unix.EPERM
			}
		}
		if err := q.s.admitOpen(q.Node, q.OpenIn().Flags); err != nil {
			return err
		}
		var o fuse.Opened
		err = q.s.held.hold(q.Node, func() (*os.File, error) { return q.s.tmpfs.open(q.Node) },
			func(f *file) { o = q.s.countOpen(f) })
		if err == nil {
			q.Opened(o)
		}
		return err
	}
	a, err := q.openForeign(q.Node)
	if err != nil {
		return err
	}
	if err := q.s.catchUp(q.ctx, q.Node, a.GetSize()); err != nil {
		q.s.releaseForeign(q.ctx, q.Node, 1, q.Detach)
		return err
	}
	q.Opened(fuse.Opened{Handle: q.s.newHandle(), How: fuse.OpenDirect})
	return nil
}

// openForeign counts an open of a file of another node.
func (q request) openForeign(node uint64) (*Attr, error) {
	q.s.count(node, 1)
	reply, err := q.do(homeOf(node), &Request{Op: uint32(fuse.Open), Node: node, Flags: q.OpenIn().Flags})
	if err != nil {
		q.s.count(node, -1)
	}
	return reply.GetAttr(), err
}

func (s *Server) newHandle() uint64 { return s.life | uint64(s.handles.Add(1)) }

// countOpen counts an open of a held file. Reads and writes come here all the same: another node may map it.
func (s *Server) countOpen(f *file) fuse.Opened {
	f.opens++
	return fuse.Opened{Handle: s.newHandle(), How: fuse.OpenDirect | fuse.OpenPassthrough, Backing: f.backing}
}

// count counts the opens of a file of another node, and is how many there are.
func (s *Server) count(node uint64, more int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.opens[node] + more
	if s.opens[node] = n; n <= 0 {
		delete(s.opens, node)
	}
	return n
}

func (q request) release() {
	counted := 0 // not what an earlier role has opened
	if q.CloseIn().Handle>>32 == q.s.life>>32 {
		counted = 1
	}
	if homeOf(q.Node) == 0 {
		a, _ := q.s.tmpfs.stat(q.Node)
		q.s.held.change(q.Node, func(f *file) {
			f.opens, f.pinned = max(f.opens-counted, 0), f.pinned || a.GetLinks() == 0
		})
	} else {
		q.s.releaseForeign(q.ctx, q.Node, counted, q.Detach)
	}
}

// releaseForeign ends some opens of a file of another node. It calls blocking before it waits.
func (s *Server) releaseForeign(ctx context.Context, node uint64, opens int, blocking func()) {
	if home := homeOf(node); s.count(node, -opens) == 0 {
		// If this fails, the file stays while this node lives.
		_, _ = s.do(ctx, home, &Request{Op: uint32(fuse.Release), Node: node}, blocking)
		if s.count(node, 0) > 0 { // it has overtaken an Open
			_, _ = s.do(ctx, home, &Request{Op: uint32(fuse.Open), Node: node}, blocking)
		}
	}
}

func (q request) transfer() error {
	q.aside()
	r := &Request{Op: uint32(q.Op), Node: q.Node, Data: q.Input}
	if q.Op == fuse.Read || q.Op == fuse.Write {
		in := q.IO()
		r.Offset, r.Size, r.Flags = in.Offset, uint64(in.Size), in.Flags&unix.O_APPEND
		r.KillPrivileges = q.Op == fuse.Write && in.How&fuse.WriteKillSUIDGID != 0
	} else {
		in := q.RangeIn()
		r.Offset, r.Size, r.Flags = in.Offset, in.Length, in.Mode
	}
	var reply *Reply
	var err error
	if q.Op == fuse.Write {
		reply, err = q.write(r)
	} else {
		reply, err = q.do(homeOf(q.Node), r)
	}
	if err == nil {
		err = q.dropSetGID(reply.GetAttr())
	}
	switch {
	case errors.Is(err, unix.ESTALE):
		return ioError("the file or its home node is gone")
	case err != nil || q.Op == fuse.Fallocate:
	case q.Op == fuse.Read:
		q.Data(reply.GetData())
	default:
		q.Count(reply.GetCount())
	}
	return err
}

func (q request) readlink() error {
	reply, err := q.do(homeOf(q.Node), &Request{Op: uint32(fuse.Readlink), Node: q.Node})
	if err == nil {
		q.Data(reply.GetData())
	}
	return err
}
