package devshm

import (
	"encoding/binary"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// FUSE does not apply the flags of chattr +i and +a to its inodes. The tmpfs enforces them for names and attributes.
// This file enforces them for data, because all opens of a file share one descriptor of the tmpfs.

// The flags have the same values in statx(2) and FS_IOC_GETFLAGS.
const immutable, appendOnly = unix.STATX_ATTR_IMMUTABLE, unix.STATX_ATTR_APPEND

// protection returns which of these flags a file has.
func protection(fd int) uint64 {
	var st unix.Statx_t
	_ = unix.Statx(fd, "", unix.AT_EMPTY_PATH, 0, &st) // the descriptor is valid
	return st.Attributes & (immutable | appendOnly)
}

// admitOpen checks the flags of open(2) for a file of this node, and prepares its held descriptor for a writer. An
// append-only file cannot be opened with O_RDWR, because nothing would then prevent a writable mapping.
func (s *Server) admitOpen(node uint64, flags uint32) error {
	if flags&unix.O_ACCMODE == unix.O_RDONLY {
		return nil
	}
	appends := flags&(unix.O_ACCMODE|unix.O_APPEND) == unix.O_WRONLY|unix.O_APPEND
	if err := s.tmpfs.with(node, func(fd int) error {
		if p := protection(fd); p != 0 && (p != appendOnly || !appends) {
			return unix.EPERM
		}
		return nil
	}); err != nil {
		return err
	}
	return s.held.makeWritable(node)
}

// makeWritable reopens a file that is held read-only, because it was immutable or being executed. It fails with
// ETXTBSY if the file is still executed, or has locks, which cannot move to another descriptor.
func (h *held) makeWritable(node uint64) (err error) {
	h.change(node, func(f *file) {
		err = sys.Control(f.File, func(fd int) error {
			if !readOnly(fd) {
				return nil
			}
			opened, err := reopen(fd)
			if err != nil {
				return err
			}
			defer func() { _ = opened.Close() }()
			if f.locked || readOnly(int(opened.Fd())) {
				return unix.ETXTBSY
			}
			return h.replaceFile(node, f, opened)
		})
	})
	return err
}

// replaceFile gives f the open file description of opened. h.mu is held.
func (h *held) replaceFile(node uint64, f *file, opened *os.File) error {
	box, err := h.store(opened, note{node, f.backing})
	if err != nil {
		return err
	}
	f.box.Drop()
	f.box = box
	return unix.Dup3(int(opened.Fd()), int(f.Fd()), unix.O_CLOEXEC)
}

func readOnly(fd int) bool {
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0) // the descriptor is valid
	return flags&(unix.O_ACCMODE|unix.O_PATH) == unix.O_RDONLY
}

// checkRemovable fails if a regular file of any node is protected. A rename learns that too late from another home.
func (q request) checkRemovable(a *Attr) error {
	if !a.regular() {
		return nil
	}
	reply, _ := q.do(homeOf(a.GetNode()), // the file may be gone, or its home may run an earlier release
		&Request{Op: uint32(fuse.Ioctl), Node: a.GetNode(), Flags: unix.FS_IOC_GETFLAGS, Size: 4})
	if flags := reply.GetData(); len(flags) == 4 && binary.NativeEndian.Uint32(flags)&(immutable|appendOnly) != 0 {
		return unix.EPERM
	}
	return nil
}
