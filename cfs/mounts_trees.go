package cfs

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// trees are copies of mounts, with all that is mounted in them, on their way into another file system.
type trees struct {
	dirs []string
	fds  []int
}

// carry copies what is at these directories. The caller closes the result, also after an error.
func carry(dirs []string) (t trees, err error) {
	for _, dir := range dirs {
		fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
		if err != nil {
			return t, fmt.Errorf("take %s along: %w", dir, err)
		}
		t.dirs, t.fds = append(t.dirs, dir), append(t.fds, fd)
		// Or they would be unmounted together with those that they are copies of.
		if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE,
			&unix.MountAttr{Propagation: unix.MS_PRIVATE}); err != nil {
			return t, fmt.Errorf("take %s along: %w", dir, err)
		}
	}
	return t, nil
}

// put mounts them at their places below a root.
func (t trees) put(root string) (failed error) {
	for i, dir := range t.dirs {
		err := unix.MoveMount(t.fds[i], "", unix.AT_FDCWD, filepath.Join(root, dir), unix.MOVE_MOUNT_F_EMPTY_PATH)
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("take %s along: %w", dir, err))
		}
	}
	return failed
}

func (t trees) close() {
	for _, fd := range t.fds {
		_ = unix.Close(fd)
	}
}
