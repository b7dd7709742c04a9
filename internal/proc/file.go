package proc

import (
	"errors"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// PidfdLink is the target of a pidfd's link in /proc/PID/fd.
const PidfdLink = "anon_inode:[pidfd]"

// File reads a file of /proc/PID; see proc(5).
func File(pid int, name string) ([]byte, error) {
	return sys.ReadKernelFile("/proc/" + strconv.Itoa(pid) + "/" + name)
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
