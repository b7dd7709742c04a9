package devshm

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// FS_IOC_FSGETXATTR, FS_IOC_FSSETXATTR and the size of their struct fsxattr, which starts with the flags.
const getXflags, setXflags, xflagsSize = 0x801c581f, 0x401c5820, 28

// ioctl answers Ioctl. For the commands of chattr(1), the kernel has checked the caller's permissions.
func (q request) ioctl() error {
	in := q.IoctlIn()
	switch in.Command {
	case unix.FS_IOC_GETFLAGS, unix.FS_IOC_SETFLAGS, getXflags, setXflags:
	default:
		return q.listLocks()
	}
	reply, err := q.do(homeOf(q.Node), &Request{Op: uint32(fuse.Ioctl), Node: q.Node, Flags: in.Command, Data: q.Input,
		Size: uint64(in.Out)})
	if errors.Is(err, unix.ENOSYS) { // the home runs an earlier release
		return unix.ENOTTY
	} else if err == nil {
		q.Result(0, reply.GetData())
	}
	return err
}

// setsFlags reports whether the request changes the flags of a file.
func (q request) setsFlags() bool {
	return q.Op == fuse.Ioctl && (q.IoctlIn().Command == unix.FS_IOC_SETFLAGS || q.IoctlIn().Command == setXflags)
}

// serveFlags gets or sets the flags of a file of this node. A file that other nodes map cannot be protected, because
// its pages could no longer move.
func (s *Server) serveFlags(r *Request) ([]byte, error) {
	protecting, known := map[uint32]uint32{unix.FS_IOC_GETFLAGS: 0, getXflags: 0,
		unix.FS_IOC_SETFLAGS: immutable | appendOnly,
		setXflags:            0x08 | 0x10, // FS_XFLAG_IMMUTABLE, FS_XFLAG_APPEND
	}[r.GetFlags()]
	arg := make([]byte, xflagsSize)
	copy(arg, r.GetData())
	protects := binary.NativeEndian.Uint32(arg)&protecting != 0
	if !known || protects && r.GetNode() == fuse.Root && len(s.host.Others()) > 0 { // each node has its own root
		return nil, unix.EOPNOTSUPP
	}
	s.sharing.RLock()
	defer s.sharing.RUnlock()
	if protects && s.hasObject(r.GetNode()) {
		return nil, unix.EBUSY
	}
	err := s.tmpfs.with(r.GetNode(), func(fd int) (err error) {
		if _, err = sys.Ioctl(fd, uintptr(r.GetFlags()), arg); !errors.Is(err, unix.EBADF) {
			return err
		}
		// The descriptor has O_PATH. The kernel sends the request only for directories and regular files.
		if fd, err = sys.OpenAgain(fd, unix.O_RDONLY|unix.O_NONBLOCK); err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		_, err = sys.Ioctl(fd, uintptr(r.GetFlags()), arg)
		return err
	})
	return arg[:min(r.GetSize(), xflagsSize)], err
}
