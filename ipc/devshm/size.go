package devshm

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/ipc/dsm"
)

// The kernel uses its cached size of a file, without a request, to limit copy_file_range(2) and to choose the offset
// of an append. So the home reports growth to every node that has the file open, and places appends itself.

// opGrown is the Request with which a home reports a new size.
const opGrown = opShare + 3

// modify executes a Write, a Fallocate or the size of a Setattr for node from. It returns when all kernels that have
// the file open know of its growth. It calls blocking before it waits for them.
func (s *Server) modify(ctx context.Context, from id.Node, r *Request, reply *Reply, blocking func()) error {
	node := r.GetNode()
	if from != s.host.Self {
		s.held.visit(node)
	}
	var err error
	if fuse.Op(r.GetOp()) == fuse.Setattr { // truncate(2) does not open the file
		err = s.admitOpen(node, unix.O_WRONLY)
	} else if r.GetKillPrivileges() {
		err = s.tmpfs.with(node, killPrivileges)
	}
	if err == nil {
		err = s.content(ctx, r, reply)
	}
	if err == nil && reply.GetOutcome() != nil {
		err = s.resumeAppend(ctx, r, reply)
	}
	if err == nil {
		reply.Attr, err = s.tmpfs.stat(node)
	}
	if err != nil {
		return err
	}
	return s.reportSize(ctx, from, node, reply.GetAttr().GetSize(), blocking)
}

// reportSize passes the size of a file to the kernels that have it open, other than that of node from.
func (s *Server) reportSize(ctx context.Context, from id.Node, node, size uint64, blocking func()) error {
	openers, changed := s.held.uninformed(s.host.Life(from), node, size)
	if changed && from != s.host.Self {
		s.held.visit(node) // it may have been opened meanwhile
		defer s.noteResized(node)
		if err := s.raiseSize(ctx, node, size); err != nil && !errors.Is(err, dsm.ErrLost) {
			return err
		}
	}
	if len(openers) > 0 {
		blocking()
		if err := s.sendSize(ctx, node, size, openers); err != nil {
			s.host.Log.Warn("a node has not confirmed the size of a file in /dev/shm", "op", "devshm",
				"inode", s.inode(node), "err", err)
			return unix.EIO
		}
	}
	s.held.change(node, func(f *file) { f.confirmed = f.size == size })
	return nil
}

// sendSize sends opGrown to the nodes with these lives. An error number in an answer is ignored: that node runs an
// earlier release, or cannot read the end of the file.
func (s *Server) sendSize(ctx context.Context, node, size uint64, openers []context.Context) error {
	grown := &Request{Op: uint32(opGrown), Node: foreign(s.host.Self, node), Size: size}
	_, err := iod.All(s.host, func(n id.Node) (_ struct{}, err error) {
		if slices.Contains(openers, s.host.Life(n)) {
			err = s.host.Call(ctx, n, methodDo, grown, &Reply{})
		}
		return struct{}{}, err
	})
	return err
}

// raiseSize makes the kernel's size of a file at least size, by storing its last byte in the page cache. A size that
// is too large only causes a short read. A request that calls it must be detached.
func (s *Server) raiseSize(ctx context.Context, node, size uint64) (err error) {
	if err := s.awaitTouch(ctx, node); err != nil {
		return err
	}
	if size == 0 || !s.conn.Knows(node) { // Knows also voids the attributes in answers that are under way
		return nil
	}
	read, last := &Request{Op: uint32(fuse.Read), Node: node, Offset: size - 1, Size: 1}, &Reply{}
	if home := homeOf(node); home == 0 {
		err = s.content(ctx, read, last)
	} else {
		last, err = s.ask(ctx, home, read)
	}
	if err != nil {
		return err
	}
	// There is no byte if the file has shrunk since, which is reported separately.
	if err := s.conn.Store(node, size-1, last.GetData()); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	return s.conn.InvalidateRange(node, int64(size-1), 1)
}

// catchUp raises the size of a newly opened file of another node, if it has grown since the lookup.
func (s *Server) catchUp(ctx context.Context, node, size uint64) error {
	s.mu.Lock()
	known := s.sizes[node]
	s.mu.Unlock()
	if size <= known {
		return nil
	}
	return s.raiseSize(ctx, node, size)
}

// write executes a Write of the kernel. That request lacks RWF_APPEND and RWF_NOAPPEND (fuse_write_flags in
// fs/fuse/file.c), so they are read from the calling thread unless they cannot matter.
func (q request) write(r *Request) (*Reply, error) {
	if reply, err := q.writeAlone(r); reply != nil {
		return reply, err
	}
	const pwritev2On32Bits = 379
	q.Detach()
	r.Data = q.Input // Detach has copied it out of the buffer for the next request
	// The sender of a Write always blocks, because terms lack fuse.AsyncDirect.
	flags, _, err := argumentOf(q.ctx, int(q.PID), map[int]int{unix.SYS_PWRITEV2: 5, pwritev2On32Bits: 5})
	switch {
	case err != nil:
		return nil, ioError(err)
	case flags&unix.RWF_APPEND != 0:
		r.Flags = unix.O_APPEND
	case flags&unix.RWF_NOAPPEND != 0:
		r.Flags = 0
	}
	if r.GetFlags() != 0 {
		r.Origin = q.origin
		if q.Resent && !q.s.host.HandedOver && !q.s.repeatable(q.ctx, homeOf(q.Node), r) {
			return nil, ioError("the previous daemon may have appended the data")
		}
	}
	reply, err := q.do(homeOf(q.Node), r)
	if size := reply.GetAttr().GetSize(); err == nil && r.GetFlags() != 0 && size > r.GetOffset()+reply.GetCount() {
		err = q.s.raiseSize(q.ctx, q.Node, size) // the kernel assumes that the data went to its offset
	}
	return reply, err
}

// writeAlone is the fast path of write, for a file that no other node has changed since it was opened. It returns no
// reply if the offset may be wrong or the mode may have to change.
func (q request) writeAlone(r *Request) (*Reply, error) {
	s, appends := q.s, r.GetFlags() != 0
	done, alone := s.held.alone(q.Node)
	defer done()
	s.mu.Lock()
	// A write at the kernel's end of the file may be an RWF_APPEND, and a service may have moved the real end.
	appends = appends || r.GetOffset() >= s.sizes[q.Node]
	s.mu.Unlock()
	if alone && (appends || r.GetKillPrivileges()) {
		var st unix.Stat_t
		alone = s.tmpfs.with(q.Node, func(fd int) error { return unix.Fstat(fd, &st) }) == nil &&
			st.Mode&(unix.S_ISUID|unix.S_ISGID) == 0 && (!appends || uint64(st.Size) == r.GetOffset())
	}
	if !alone || q.Resent {
		return nil, nil
	}
	if appends {
		r.Origin = q.origin
	}
	reply, openElsewhere := &Reply{}, false
	err := s.content(q.ctx, r, reply)
	if err == nil {
		s.mu.Lock()
		s.sizes[q.Node] = max(s.sizes[q.Node], r.GetOffset()+reply.GetCount())
		s.mu.Unlock()
	}
	s.held.change(q.Node, func(f *file) {
		openElsewhere = len(f.others) > 0
		f.confirmed = f.confirmed && openElsewhere
	})
	if err != nil || !openElsewhere {
		return reply, err
	}
	a, err := s.tmpfs.stat(q.Node)
	if err == nil {
		err = s.reportSize(q.ctx, s.host.Self, q.Node, a.GetSize(), q.Detach)
	}
	return reply, err
}
