package proc

import (
	"errors"
	"io/fs"
	"strconv"

	"golang.org/x/sys/unix"
)

// File reads a file of /proc/PID; see proc(5). Who calls the daemon waits for a dozen of them, and os.ReadFile
// makes eleven system calls for each, most of them to learn that the runtime's poller does not take it.
func File(pid int, name string) ([]byte, error) {
	const room = 4096 // for all but the longest
	path := "/proc/" + strconv.Itoa(pid) + "/" + name
	fd, err := retry(func() (int, error) { return unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0) })
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer func() { _ = unix.Close(fd) }()
	var first [room]byte // on the stack, so that a short file causes little garbage
	for b := first[:0]; ; {
		if len(b) == cap(b) {
			b = append(make([]byte, 0, 4*cap(b)), b...)
		}
		n, err := retry(func() (int, error) { return unix.Read(fd, b[len(b):cap(b)]) })
		if err != nil {
			return nil, &fs.PathError{Op: "read", Path: path, Err: err}
		}
		if n == 0 {
			return append([]byte{}, b...), nil
		}
		b = b[:len(b)+n]
	}
}

// LocalView reports whether a thread sees the processes of its node only, as under localview and in a service.
func LocalView(tid int) bool {
	var fs unix.Statfs_t
	return unix.Statfs("/proc/"+strconv.Itoa(tid)+"/root/proc", &fs) == nil && fs.Type == unix.PROC_SUPER_MAGIC
}

// retry repeats a system call that a signal has interrupted.
func retry(call func() (int, error)) (int, error) {
	for {
		if n, err := call(); !errors.Is(err, unix.EINTR) {
			return n, err
		}
	}
}
