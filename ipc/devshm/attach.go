package devshm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

// attach mounts the file system for users, unless an earlier daemon has. Attempts fail while the node switches to the
// shared root, because /dev moves there first.
func (s *Server) attach(ctx context.Context) error {
	mount, err := s.host.Keep.Take(keptMount)
	if s.serves.Err() != nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = mount.Close() }()
	logged := false
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if err = s.inView(ctx, func() error { return s.mountOver(Dir, mount) }); err == nil {
			return s.host.Keep.Drop(keptMount)
		}
		if !logged && ctx.Err() == nil {
			s.host.Log.Info("cannot mount the shared /dev/shm yet", "op", "mount", "err", err)
			logged = true
		}
	}
	return nil
}

// mountOver attaches mount over the tmpfs at dir. It refuses the directory that remains when that tmpfs has moved.
func (s *Server) mountOver(dir string, mount *os.File) error {
	target, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: dir, Err: err}
	}
	defer func() { _ = unix.Close(target) }()
	var found unix.Statx_t
	var own unix.Stat_t
	if err := errors.Join(unix.Fstat(s.tmpfs.root, &own),
		unix.Statx(target, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &found)); err != nil {
		return &fs.PathError{Op: "stat", Path: dir, Err: err}
	}
	switch device := unix.Mkdev(found.Dev_major, found.Dev_minor); {
	case device == s.device: // the previous daemon died right after mounting it
		return nil
	case device != own.Dev && found.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0:
		return fmt.Errorf("%s is not this node's tmpfs", dir)
	}
	return sys.Control(mount, func(fd int) error {
		const flags = unix.MOVE_MOUNT_F_EMPTY_PATH | unix.MOVE_MOUNT_T_EMPTY_PATH
		return os.NewSyscallError("move_mount", unix.MoveMount(fd, "", target, "", flags))
	})
}
