package sys

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Getsockopt is getsockopt(2) for any option; it returns the length that the kernel tells.
func Getsockopt(fd, level, name int, into []byte) (int, error) {
	n := uint32(len(into))
	_, _, e := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), uintptr(level), uintptr(name),
		uintptr(unsafe.Pointer(unsafe.SliceData(into))), uintptr(unsafe.Pointer(&n)), 0)
	if e != 0 {
		return 0, e
	}
	return int(n), nil
}

// UnixPath returns the bytes of sun_path in the name of a Unix socket, or in that of its peer. Package unix cuts off
// an abstract name at its second zero byte. The result is empty if there is no such name.
func UnixPath(fd int, peer bool) []byte {
	const familySize = 2
	var address [unix.SizeofSockaddrUnix]byte
	call, size := uintptr(unix.SYS_GETSOCKNAME), uint32(len(address))
	if peer {
		call = unix.SYS_GETPEERNAME
	}
	_, _, e := unix.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(&address)), uintptr(unsafe.Pointer(&size)))
	if e != 0 || size < familySize || binary.NativeEndian.Uint16(address[:]) != unix.AF_UNIX {
		return nil
	}
	return address[familySize:min(int(size), len(address))]
}

// Received is the result of RecvmsgUnix.
type Received struct {
	Size, ControlSize, Flags int
	Sender                   []byte // as from UnixPath
}

// RecvmsgUnix is recvmsg(2) for a Unix socket. Unlike that of package unix it returns all of the sender's name.
func RecvmsgUnix(fd int, data, control []byte, flags int) (Received, error) {
	const familySize = 2
	var address [unix.SizeofSockaddrUnix]byte
	piece := unix.Iovec{Base: unsafe.SliceData(data)}
	piece.SetLen(len(data))
	m := unix.Msghdr{Name: &address[0], Namelen: uint32(len(address)), Iov: &piece, Iovlen: 1,
		Control: unsafe.SliceData(control)}
	m.SetControllen(len(control))
	n, _, e := unix.Syscall(unix.SYS_RECVMSG, uintptr(fd), uintptr(unsafe.Pointer(&m)), uintptr(flags))
	if e != 0 {
		return Received{}, e
	}
	r := Received{Size: int(n), ControlSize: int(m.Controllen), Flags: int(m.Flags)}
	if m.Namelen > familySize && binary.NativeEndian.Uint16(address[:]) == unix.AF_UNIX {
		r.Sender = address[familySize:min(int(m.Namelen), len(address))]
	}
	return r, nil
}

// Connect is connect(2) to an address in bytes.
func Connect(fd int, to []byte) error {
	_, _, e := unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(to))),
		uintptr(len(to)))
	if e != 0 {
		return e
	}
	return nil
}

// Disconnect dissolves the association of a socket: AF_UNSPEC of connect(2).
func Disconnect(fd int) error {
	var none unix.RawSockaddr
	if _, _, e := unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&none)),
		unsafe.Sizeof(none)); e != 0 {
		return e
	}
	return nil
}

// Sendmsg is sendmsg(2) to an address in bytes, or none. Unlike that of package unix it adds no byte to an empty
// message with control data.
func Sendmsg(fd int, data, control, to []byte, flags int) (int, error) {
	piece := unix.Iovec{Base: unsafe.SliceData(data)}
	piece.SetLen(len(data))
	m := unix.Msghdr{Name: unsafe.SliceData(to), Namelen: uint32(len(to)), Iov: &piece, Iovlen: 1,
		Control: unsafe.SliceData(control)}
	m.SetControllen(len(control))
	n, _, e := unix.Syscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&m)), uintptr(flags))
	if e != 0 {
		return 0, e
	}
	return int(n), nil
}
