package sys

import (
	"cmp"

	"golang.org/x/sys/unix"
)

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

// Unread is how many bytes wait in a pipe or a socket; 0 if it does not tell.
func Unread(fd int) int {
	n, _ := unix.IoctlGetUint32(fd, unix.TIOCINQ)
	return int(n)
}

// PipeBuffer is PIPE_BUF, the bytes of a buffer of a pipe.
const PipeBuffer = 4096

// Sluice is the two ends of an empty pipe, through which another one is read buffer by buffer.
type Sluice [2]int

// Read reads from a pipe that does not block, so that no write of at most PipeBuffer bytes is divided, neither by this
// nor by one write of the result to another pipe. The kernel never divides such a write between two of its buffers,
// and this is one buffer, or full ones. b has room for a whole number of them. 0 is the end of the pipe.
func (s Sluice) Read(pipe int, b []byte) (int, error) { return s.ReadWith(unix.Read, pipe, b) }

// ReadWith is like Read, but calls read instead of read(2).
func (s Sluice) ReadWith(read func(int, []byte) (int, error), pipe int, b []byte) (int, error) {
	n := Unread(pipe)
	switch {
	case n == 0 && Events(pipe, unix.POLLIN) == unix.POLLHUP:
		return 0, nil
	case n == 0:
		return 0, unix.EAGAIN
	case n <= PipeBuffer:
		return read(pipe, b[:n])
	}
	if capacity, _ := unix.FcntlInt(uintptr(pipe), unix.F_GETPIPE_SZ, 0); n == capacity {
		return read(pipe, b[:min(n, len(b))])
	}
	size, err := unix.Splice(pipe, nil, s[1], nil, PipeBuffer, unix.SPLICE_F_NONBLOCK)
	if size <= 0 {
		return 0, err
	}
	return read(s[0], b[:size])
}
