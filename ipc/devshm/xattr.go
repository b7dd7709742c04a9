package devshm

import (
	"encoding/binary"
	"errors"
	"maps"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
)

const (
	accessACL, defaultACL = "system.posix_acl_access", "system.posix_acl_default"
	maxXattr              = 64 << 10 // XATTR_SIZE_MAX
)

// xattr answers the requests for extended attributes.
func (q request) xattr() error {
	if q.s.legacy && isACL(q.Name) { // this mount does not enforce them
		return unix.EOPNOTSUPP
	}
	r := &Request{Op: uint32(q.Op), Node: q.Node, Name: []byte(q.Name), Data: q.Input, Flags: q.XattrIn().Flags,
		Origin: q.origin}
	reply, err := q.do(homeOf(q.Node), r)
	switch unsupported := errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EOPNOTSUPP); {
	case unsupported && q.Op == fuse.Getxattr && isACL(q.Name):
		return unix.ENODATA // any other error would fail the kernel's permission check
	case unsupported:
		return unix.EOPNOTSUPP // ENOSYS, from an earlier release, would disable the operation for all files
	case err != nil:
		return err
	case q.Op == fuse.Getxattr:
		q.Xattr(reply.GetData())
	case q.Op == fuse.Listxattr:
		names := slices.DeleteFunc(strings.SplitAfter(string(reply.GetData()), "\x00"), func(name string) bool {
			return strings.HasPrefix(name, ownAttributes) || q.UID != 0 && strings.HasPrefix(name, "trusted.")
		})
		q.Xattr([]byte(strings.Join(names, "")))
	case q.Op == fuse.Setxattr && q.Name == accessACL:
		a, err := q.stat(q.Node)
		if err != nil {
			return err
		}
		return q.dropSetGID(a) // as posix_acl_update_mode in fs/posix_acl.c does
	}
	return nil
}

func isACL(name string) bool { return name == accessACL || name == defaultACL }

// serveXattr executes a request for extended attributes on a file of this node.
func (s *Server) serveXattr(r *Request) (value []byte, err error) {
	name := string(r.GetName())
	if name == mark {
		return nil, unix.EPERM
	} else if s.legacy && isACL(name) {
		return nil, unix.EOPNOTSUPP
	}
	err = s.tmpfs.with(r.GetNode(), func(fd int) (err error) {
		switch fuse.Op(r.GetOp()) {
		case fuse.Setxattr:
			return s.tmpfs.changeXattr(r, func() error {
				return unix.Setxattr(pathOf(fd), name, r.GetData(), int(r.GetFlags()))
			})
		case fuse.Removexattr:
			return s.tmpfs.changeXattr(r, func() error { return unix.Removexattr(pathOf(fd), name) })
		case fuse.Getxattr:
			value, err = getXattr(fd, name)
		default:
			value, err = readSized(func(b []byte) (int, error) { return unix.Listxattr(pathOf(fd), b) })
		}
		return err
	})
	return value, err
}

func getXattr(fd int, name string) ([]byte, error) {
	return readSized(func(b []byte) (int, error) { return unix.Getxattr(pathOf(fd), name, b) })
}

// readSized calls read with a small buffer and, if that is too small, with the largest.
func readSized(read func([]byte) (int, error)) ([]byte, error) {
	b := make([]byte, 256)
	n, err := read(b)
	if errors.Is(err, unix.ERANGE) {
		b = make([]byte, maxXattr)
		n, err = read(b)
	}
	return b[:max(n, 0)], err
}

// inherit returns the mode of a new file in the request's directory. A default ACL replaces the umask: acl(5).
func (q request) inherit() (mode uint32, _ error) {
	in := q.OpenIn()
	reply, err := q.do(homeOf(q.Node), &Request{Op: uint32(fuse.Getxattr), Node: q.Node, Name: []byte(defaultACL)})
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return in.Mode, nil
	} else if err != nil {
		return 0, err
	}
	// The kernel has applied the umask already (see terms). The system call still has the bits that it removed.
	if asked, ok := q.askedMode(); ok && uint32(asked)&0o777&^in.Umask == in.Mode&0o777 {
		in.Mode |= uint32(asked) & 0o777
	}
	return in.Mode &^ (0o777 &^ aclMode(reply.GetData())), nil
}

// askedMode returns the mode in the system call that creates a file.
func (q request) askedMode() (mode uint64, ok bool) {
	positions := map[int]int{unix.SYS_OPENAT: 3, unix.SYS_MKDIRAT: 2, unix.SYS_MKNODAT: 2}
	if runtime.GOARCH == "amd64" { // arm64 lacks these calls
		const open, mkdir, creat, mknod = 2, 83, 85, 133
		// On x86-64, the calls with these numbers of i386 create no files.
		const open32, creat32, mknod32, mkdir32, openat32, mkdirat32, mknodat32 = 5, 8, 14, 39, 295, 296, 297
		maps.Copy(positions, map[int]int{open: 2, mkdir: 1, creat: 1, mknod: 1,
			open32: 2, creat32: 1, mknod32: 1, mkdir32: 1, openat32: 3, mkdirat32: 2, mknodat32: 2})
	}
	if mode, ok = q.argument(positions); ok {
		return mode, true
	}
	var how [16]byte // the flags and the mode of struct open_how
	at, ok := q.argument(map[int]int{unix.SYS_OPENAT2: 2})
	ok = ok && sys.ReadMemory(int(q.PID), at, how[:]) == len(how)
	return binary.NativeEndian.Uint64(how[8:]), ok
}

// aclMode returns the permission bits that correspond to an ACL in the format of linux/posix_acl_xattr.h.
func aclMode(acl []byte) (mode uint32) {
	const header, entry = 4, 8
	// ACL_USER_OBJ, ACL_GROUP_OBJ, ACL_MASK, ACL_OTHER. The mask follows the group and replaces it.
	shifts := map[uint16]int{0x01: 6, 0x04: 3, 0x10: 3, 0x20: 0}
	for at := header; at+entry <= len(acl); at += entry {
		if shift, is := shifts[binary.LittleEndian.Uint16(acl[at:])]; is {
			mode = mode&^(7<<shift) | uint32(acl[at+2]&7)<<shift
		}
	}
	return mode
}
