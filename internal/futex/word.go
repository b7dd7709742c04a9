package futex

import (
	"errors"
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Word is a futex in a file that a process has open, if only by O_PATH.
type Word struct {
	PID    int        `json:"pid"`
	FD     int        `json:"fd"`
	File   sys.FileID `json:"file"`
	Offset uint64     `json:"offset"`
}

// FileOf is that of a descriptor. No file system is asked.
func FileOf(fd int) (sys.FileID, error) {
	var x unix.Statx_t
	err := unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &x)
	return sys.FileID{Device: unix.Mkdev(x.Dev_major, x.Dev_minor), Inode: x.Ino}, err
}

// Wake wakes all who wait for it. The kernel finds a futex by its page, and waits for that: so who serves the file
// must leave this to another process.
func (w Word) Wake() error {
	path, err := unix.Open(fmt.Sprintf("/proc/%d/fd/%d", w.PID, w.FD), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(path) }()
	if file, err := FileOf(path); err != nil || file != w.File {
		return unix.ESTALE
	}
	fd, err := unix.Open("/proc/self/fd/"+strconv.Itoa(path), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	if err = sys.WakeFutex(fd, w.Offset); errors.Is(err, unix.EFAULT) { // cut off: on one machine they sleep on, too
		return nil
	}
	return err
}
