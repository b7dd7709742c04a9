package sys

import (
	"cmp"
	"errors"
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

// PeekSocket is what a socket of unix(7) has received, and stays there: pieces of a stream, or messages.
func PeekSocket(fd int) (pieces [][]byte, err error) {
	was, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF)
	if err = cmp.Or(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, 0)); err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, was)) }()
	ended := Events(fd, unix.POLLRDHUP)&unix.POLLRDHUP != 0
	for b, piece := make([]byte, 1<<16), []byte(nil); ; {
		n, _, flags, _, err := unix.Recvmsg(fd, b, nil, unix.MSG_PEEK|unix.MSG_DONTWAIT)
		switch {
		case errors.Is(err, unix.EAGAIN), err == nil && n == 0 && ended:
			return pieces, nil
		case err != nil:
			return nil, err
		}
		if piece = append(piece, b[:n]...); flags&unix.MSG_TRUNC == 0 {
			pieces, piece = append(pieces, piece), nil
		}
	}
}
