package devshm

import (
	"context"
	"errors"
	"io"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
	"ssi/ipc/dsm"
)

// maxData is the most bytes of a Read or a Write.
const maxData = 1 << 20

// content does a Read, Write, Fallocate or Lseek of a regular file of this node, or the size of a Setattr.
func (s *Server) content(ctx context.Context, r *Request, reply *Reply) error {
	s.sharing.RLock()
	if o := s.pages.Find(s.keyOf(r.GetNode())); o != nil {
		s.sharing.RUnlock()
		defer o.Close()
		return s.coherently(ctx, o, r, reply)
	}
	defer s.sharing.RUnlock()
	do := func(fd int) error { return s.natively(fd, r, reply) }
	if file := s.held.file(r.GetNode()); file != nil {
		if err := sys.Control(file, do); !closing(err) {
			return err
		}
	}
	file, err := s.tmpfs.open(r.GetNode())
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	return sys.Control(file, do)
}

// natively is content for a file that no other node maps.
func (s *Server) natively(fd int, r *Request, reply *Reply) (err error) {
	offset, n := int64(r.GetOffset()), 0
	switch fuse.Op(r.GetOp()) {
	case fuse.Setattr:
		err = unix.Ftruncate(fd, int64(r.GetSize()))
	case fuse.Read:
		b := make([]byte, min(r.GetSize(), maxData))
		n, err = unix.Pread(fd, b, offset)
		reply.Data = b[:max(n, 0)]
	case fuse.Write:
		err = s.writeNative(fd, r, reply)
	case fuse.Fallocate:
		err = unix.Fallocate(fd, r.GetFlags(), offset, int64(r.GetSize()))
	case fuse.Lseek:
		offset, err = unix.Seek(fd, offset, int(r.GetFlags()))
		reply.Count = uint64(offset)
	}
	return err
}

// coherently is content for one whose pages may be on other nodes. It has no holes then.
func (s *Server) coherently(ctx context.Context, o *dsm.Object, r *Request, reply *Reply) (err error) {
	offset, n := int64(r.GetOffset()), 0
	switch fuse.Op(r.GetOp()) {
	case fuse.Setattr:
		err = o.Resize(ctx, int64(r.GetSize()))
	case fuse.Read:
		b := make([]byte, min(r.GetSize(), maxData))
		if n, err = o.ReadAt(ctx, b, offset); n > 0 || errors.Is(err, io.EOF) {
			reply.Data, err = b[:n], nil
		}
	case fuse.Write:
		err = s.writeShared(ctx, o, r, reply)
	case fuse.Fallocate:
		if r.GetFlags() != 0 {
			return unix.EINVAL // after EOPNOTSUPP programs do not ask again
		}
		err = o.Grow(ctx, offset+int64(r.GetSize()))
	case fuse.Lseek:
		size := o.Size()
		if offset < 0 || offset >= size {
			return unix.ENXIO
		}
		if reply.Count = uint64(offset); r.GetFlags() == unix.SEEK_HOLE {
			reply.Count = uint64(size)
		}
	}
	return err
}

// hasObject reports whether other nodes may have pages of a file of this node.
func (s *Server) hasObject(node uint64) bool {
	o := s.pages.Find(s.keyOf(node))
	if o != nil {
		o.Close()
	}
	return o != nil
}
