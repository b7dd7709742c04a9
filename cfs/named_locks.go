package cfs

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/mounts"
	"ssi/internal/api"
	"ssi/internal/sys"
)

// ErrLocked is returned by a non-blocking Take if the lock is held.
var ErrLocked = errors.New("another process holds the lock")

// NamedLock is a clusterwide lock that any user may take. It is held until all copies of its descriptor are closed.
type NamedLock struct {
	*os.File
	lock unix.Flock_t
	proc *os.Root // /proc, if the lock needs Watch
	lost bool     // set by Watch
}

// OpenLock opens a lock without taking it. On CFS, processes that the caller starts afterwards run only while the lock
// is known to be valid; see sys.CFSSupervise.
func OpenLock(name string, shared bool) (*NamedLock, error) {
	sum := sha256.Sum256([]byte(name))
	l := &NamedLock{lock: unix.Flock_t{Type: unix.F_WRLCK, Start: int64(binary.BigEndian.Uint64(sum[:]) >> 2), Len: 1}}
	mode := os.O_WRONLY // if the file were mappable, nodes would contend for its token
	if shared {
		l.lock.Type, mode = unix.F_RDLCK, os.O_RDONLY
	}
	var at unix.Statfs_t
	err := unix.Statfs(api.LocksFile, &at)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !slices.Contains([]int64{unix.FUSE_SUPER_MAGIC,
		unix.NFS_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, mounts.GFS2Magic}, at.Type) {
		return nil, errors.New(`locks need a root that all nodes share, and this process has none: see root = "cfs" ` +
			"in ssi.toml(5)")
	}
	if at.Type == unix.NFS_SUPER_MAGIC || at.Type == unix.CEPH_SUPER_MAGIC {
		mode = os.O_RDWR | unix.O_DIRECT // for confirm
		if l.proc, err = os.OpenRoot("/proc"); err != nil {
			return nil, err
		}
	}
	if l.File, err = os.OpenFile(api.LocksFile, mode, 0); err != nil {
		return nil, err
	}
	if at.Type != unix.FUSE_SUPER_MAGIC {
		return l, nil
	}
	// ENOTTY comes from the daemon of an earlier release, during an upgrade.
	if err := unix.IoctlSetInt(int(l.Fd()), sys.CFSSupervise, 0); err != nil && !errors.Is(err, unix.ENOTTY) {
		return nil, errors.Join(fmt.Errorf("supervise a lock of %s: %w", api.LocksFile, err), l.Close())
	}
	return l, nil
}

// Lost reports whether the server has taken the lock away. Watch must have returned.
func (l *NamedLock) Lost() bool {
	if l.proc != nil {
		return l.lost
	}
	_, err := sys.CFSLocks(int(l.Fd()), sys.CFSOwnLocks)
	return errors.Is(err, unix.EIO)
}

// Take acquires the lock. If the lock is held, Take blocks if wait is set, and otherwise returns ErrLocked.
func (l *NamedLock) Take(wait bool) error {
	command := unix.F_OFD_SETLK
	if wait {
		command = unix.F_OFD_SETLKW
	}
	for {
		switch err := unix.FcntlFlock(l.Fd(), command, &l.lock); {
		case err == nil:
			return nil
		case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EACCES):
			return ErrLocked
		case !errors.Is(err, unix.EINTR):
			return fmt.Errorf("lock %s: %w", api.LocksFile, err)
		}
	}
}
