package special

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// A process that migrates with a fifo open for reading and writing takes the pipe along: what it writes no longer
// reaches readers on the node that it left. Its relay marks the fifo there, so that new readers can be refused. The
// mark is a lock on one byte of marksFile, and so ends with the relay.
const marksFile = keeper.RunDir + "/fifos.moved"

// MarkMoved marks an open fifo until the returned descriptor is closed.
func MarkMoved(fifo int) (int, error) {
	lock, err := markOf(fifo, "", unix.F_RDLCK)
	fd, failed := unix.Open(marksFile, unix.O_RDONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if err = cmp.Or(err, failed, unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, lock)); err != nil {
		_ = unix.Close(fd)
		return -1, fmt.Errorf("mark a fifo in %s: %w", marksFile, err)
	}
	return fd, nil
}

// Moved reports whether a fifo is marked by MarkMoved.
func (f File) Moved() (bool, error) {
	fd, err := unix.Open(marksFile, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(fd) }()
	lock, err := markOf(unix.AT_FDCWD, string(f), unix.F_WRLCK)
	err = cmp.Or(err, unix.FcntlFlock(uintptr(fd), unix.F_OFD_GETLK, lock))
	return err == nil && lock.Type != unix.F_UNLCK, err
}

func markOf(dir int, name string, kind int16) (*unix.Flock_t, error) {
	var x unix.Statx_t
	err := unix.Statx(dir, name, unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &x)
	h := fnv.New64a()
	_, _ = fmt.Fprint(h, x.Dev_major, x.Dev_minor, x.Ino)
	return &unix.Flock_t{Type: kind, Start: int64(h.Sum64() >> 1), Len: 1}, err
}
