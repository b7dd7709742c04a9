package sys

import (
	"errors"
	"io/fs"

	"golang.org/x/sys/unix"
)

// ReadKernelFile reads a file of /proc or /sys. It makes four system calls where os.ReadFile makes eleven, most of
// them to learn that the runtime's poller does not accept the file.
func ReadKernelFile(path string) ([]byte, error) {
	const room = 4096 // enough for all but the longest
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	for errors.Is(err, unix.EINTR) {
		fd, err = unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer func() { _ = unix.Close(fd) }()
	var first [room]byte // on the stack, so that a short file causes little garbage
	for b := first[:0]; ; {
		if len(b) == cap(b) {
			b = append(make([]byte, 0, 4*cap(b)), b...)
		}
		switch n, err := unix.Read(fd, b[len(b):cap(b)]); {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return nil, &fs.PathError{Op: "read", Path: path, Err: err}
		case n == 0:
			return append([]byte{}, b...), nil
		default:
			b = b[:len(b)+n]
		}
	}
}
