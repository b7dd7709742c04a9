package rexec

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/image"
	"ssi/vproc/surrogate"
)

// A command inherits only the standard streams. The locks that its caller has inherited stay with the caller, which
// keeps their descriptors open for as long as the command runs (surrogate.Lockable).

// checkCallerUnlocked fails if a caller holds a lock, which it would lose if its command came home.
func (ch *callerHost) checkCallerUnlocked(pid int32) error {
	if h := ch.lookup(pid); h != nil && h.Migrated {
		return nil
	}
	return checkUnlocked(int(pid), surrogate.Lockable(int(pid), true)...)
}

// checkUnlocked fails if closing one of these descriptors of a process could release a lock.
func checkUnlocked(pid int, fds ...int) error {
	for _, fd := range fds {
		if locked, err := holdsLock(pid, fd); err != nil && !errors.Is(err, unix.ENOENT) { // ENOENT: fd is closed
			return fmt.Errorf("list the locks of descriptor %d: %w", fd, err)
		} else if locked {
			return fmt.Errorf("its caller holds a lock on descriptor %d, which would be released", fd)
		}
	}
	return nil
}

func holdsLock(pid, fd int) (bool, error) {
	var x unix.Statx_t
	info, err := proc.File(pid, "fdinfo/"+strconv.Itoa(fd))
	err = cmp.Or(err, unix.Statx(unix.AT_FDCWD, fmt.Sprintf("/proc/%d/fd/%d", pid, fd), unix.AT_STATX_DONT_SYNC,
		unix.STATX_TYPE, &x))
	if locked := proc.Field(info, "lock") != nil; locked || err != nil || x.Mode&unix.S_IFMT != unix.S_IFREG {
		return locked, err
	}
	mounts, err := proc.File(pid, "mountinfo")
	if !image.LockingDevices(string(mounts))[unix.Mkdev(x.Dev_major, x.Dev_minor)] {
		return false, err
	}
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(pidfd) }()
	own, err := unix.PidfdGetfd(pidfd, fd, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(own) }()
	locks, err := image.ManagedLocks(own)
	if errors.Is(err, unix.EBADF) { // O_PATH
		return false, nil
	}
	return len(locks) > 0, err
}

// killCommandFirst is called before a surrogate that ends early loses its descriptors. If they hold a lock, it
// kills the command and waits until that has ended or its node is declared dead. The caller's link cannot be used for
// that: it may be blocked by unread output, and only a living surrogate can reconnect it.
func (h *hostedCaller) killCommandFirst() {
	if checkUnlocked(int(h.PID), h.kept...) != nil {
		h.killCommand()
	}
}
