package fuse

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// minorAttempts limits the search of MakeNumbered. Without concurrent mounts it takes about log2(minor) steps.
const minorAttempts = 64

const (
	// numbersLock is held by the daemon that is creating a FUSE file system. Otherwise a daemon could get the number
	// that another one is about to reach in MakeNumbered.
	numbersLock = "/run/ssi/device-numbers.lock"
	numbersWait = time.Minute
)

// lockNumbers takes numbersLock. It gives up if the holder hangs, which is safe: MakeNumbered checks its result.
func lockNumbers() (unlock func()) {
	ctx, cancel := context.WithTimeout(context.Background(), numbersWait)
	defer cancel()
	if unlock, err := sys.TakeTurn(ctx, numbersLock); err == nil {
		return unlock
	}
	return func() {}
}

// MakeNumbered is Make for a file system whose device number is 0:minor. It fails with EBUSY if that number is in use.
//
// The kernel assigns the lowest free number (get_anon_bdev in fs/super.c), so MakeNumbered occupies the lower ones for
// a moment. That takes up to minor descriptors.
func MakeNumbered(minor uint32, source, kind string, attrs int, ask Terms) (*Conn, *os.File, error) {
	defer lockNumbers()()
	var fillers []int
	release := func(n int) {
		keep := max(0, len(fillers)-n)
		for _, fd := range fillers[keep:] {
			_ = unix.Close(fd)
		}
		fillers = fillers[:keep]
	}
	defer func() { release(len(fillers)) }()
	for range minorAttempts {
		c, mount, err := create("fuse", source, kind, attrs, ask)
		if err != nil {
			return nil, nil, err
		}
		got, err := Minor(mount)
		if err == nil && got == minor {
			return c, mount, nil
		}
		if _, _ = c.Close(), mount.Close(); err != nil {
			return nil, nil, err
		}
		// Only half of the distance is covered at a time, because some numbers in between may be in use.
		if got > minor {
			release(int(got-minor+1) / 2)
			continue
		}
		for range (minor - got + 1) / 2 {
			fd, err := filler()
			if err != nil {
				return nil, nil, fmt.Errorf("reserve device numbers below 0:%d: %w", minor, err)
			}
			fillers = append(fillers, fd)
		}
	}
	return nil, nil, fmt.Errorf("device number 0:%d: %w", minor, unix.EBUSY)
}

// Minor returns the minor device number of a mount, without a request to its server.
func Minor(mount *os.File) (uint32, error) {
	var st unix.Statx_t
	err := unix.Statx(int(mount.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st)
	return st.Dev_minor, os.NewSyscallError("statx", err)
}

// filler returns a descriptor that holds an unmounted superblock, and with it the lowest free device number.
func filler() (int, error) {
	fd, err := unix.Fsopen("ramfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	if err := unix.FsconfigCreate(fd); err != nil {
		_ = unix.Close(fd)
		return 0, err
	}
	return fd, nil
}
