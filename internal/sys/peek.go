package sys

import (
	"cmp"
	"errors"
	"strconv"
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

// Events is which of these events of poll(2) a file has now, beside POLLHUP and POLLERR.
func Events(fd int, events int16) int16 {
	p := []unix.PollFd{{Fd: int32(fd), Events: events}}
	for _, err := unix.Poll(p, 0); err == unix.EINTR; _, err = unix.Poll(p, 0) {
	}
	return p[0].Revents
}

// OpenAgain makes another open file description for a descriptor.
func OpenAgain(fd, flags int) (int, error) {
	return unix.Open("/proc/self/fd/"+strconv.Itoa(fd), flags|unix.O_CLOEXEC|unix.O_NOCTTY, 0)
}

// Pipe makes one of a capacity in bytes, whose ends do not block.
func Pipe(size int) (ends [2]int, err error) {
	if err = unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return ends, err
	}
	if _, err = unix.FcntlInt(uintptr(ends[0]), unix.F_SETPIPE_SZ, size); err != nil {
		_, _ = unix.Close(ends[0]), unix.Close(ends[1])
	}
	return ends, err
}

// PeekPipe is what is in a pipe, and stays there: one piece, or one for each packet.
func PeekPipe(fd int) (pieces [][]byte, err error) {
	n, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	if err != nil || n == 0 {
		return nil, err
	}
	size, err1 := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0)
	from, err2 := OpenAgain(fd, unix.O_RDONLY|unix.O_NONBLOCK)
	defer func() { _ = unix.Close(from) }()
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	ends, err := Pipe(size)
	if err != nil {
		return nil, err
	}
	defer func() { _, _ = unix.Close(ends[0]), unix.Close(ends[1]) }()
	if n, err := unix.Tee(from, ends[1], n, unix.SPLICE_F_NONBLOCK); err != nil || n == 0 {
		return nil, err
	}
	for rest := make([]byte, n); len(rest) > 0; rest = rest[n:] {
		if n, err = unix.Read(ends[0], rest); err != nil {
			return nil, err
		}
		pieces = append(pieces, rest[:n])
	}
	return pieces, nil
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
