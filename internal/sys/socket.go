package sys

import (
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

// Disconnect dissolves the association of a socket: AF_UNSPEC of connect(2).
func Disconnect(fd int) error {
	var none unix.RawSockaddr
	if _, _, e := unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&none)),
		unsafe.Sizeof(none)); e != 0 {
		return e
	}
	return nil
}
