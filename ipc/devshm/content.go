package devshm

import (
	"context"
	"math"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// maxData is the most bytes of a Read or a Write.
const maxData = 1 << 20

// content is the bytes of a regular file of this node.
type content struct {
	fd int
}

// withContent calls f with that of a node.
func (s *Server) withContent(node uint64, f func(content) error) error {
	if file := s.held.file(node); file != nil {
		if err := sys.Control(file, func(fd int) error { return f(content{fd}) }); !closing(err) {
			return err
		}
	}
	file, err := s.tmpfs.open(node)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	return sys.Control(file, func(fd int) error { return f(content{fd}) })
}

func (c content) resize(_ context.Context, size uint64) error {
	return unix.Ftruncate(c.fd, int64(size))
}

// do does a Read, Write, Fallocate or Lseek.
func (c content) do(_ context.Context, r *Request, reply *Reply) (err error) {
	offset, n := int64(min(r.GetOffset(), math.MaxInt64)), 0
	switch fuse.Op(r.GetOp()) {
	case fuse.Read:
		b := make([]byte, min(r.GetSize(), maxData))
		n, err = unix.Pread(c.fd, b, offset)
		reply.Data = b[:max(n, 0)]
	case fuse.Write:
		flags := 0
		if r.GetFlags()&unix.O_APPEND != 0 {
			flags = unix.RWF_APPEND
		}
		n, err = unix.Pwritev2(c.fd, [][]byte{r.GetData()}, offset, flags)
		reply.Count = uint64(n)
	case fuse.Fallocate:
		err = unix.Fallocate(c.fd, r.GetFlags(), offset, int64(r.GetSize()))
	case fuse.Lseek:
		offset, err = unix.Seek(c.fd, offset, int(r.GetFlags()))
		reply.Count = uint64(offset)
	}
	return err
}
