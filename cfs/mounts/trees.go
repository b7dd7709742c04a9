package mounts

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Trees holds detached copies of mount trees while the file system underneath them is replaced.
type Trees struct {
	dirs []string
	fds  []int
}

// CloneTrees recursively clones the mounts at dirs. The caller closes the result.
func CloneTrees(dirs []string) (t Trees, err error) {
	defer func() {
		if err != nil {
			t.Close()
			t = Trees{}
		}
	}()
	for _, dir := range dirs {
		fd, err := unix.OpenTree(unix.AT_FDCWD, dir,
			unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE|unix.AT_NO_AUTOMOUNT)
		if err != nil {
			return t, fmt.Errorf("preserve the mount at %s: %w", dir, err)
		}
		t.dirs, t.fds = append(t.dirs, dir), append(t.fds, fd)
		// Make the clones private, so that unmounting the originals does not propagate to them.
		if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE,
			&unix.MountAttr{Propagation: unix.MS_PRIVATE}); err != nil {
			return t, fmt.Errorf("preserve the mount at %s: %w", dir, err)
		}
	}
	return t, nil
}

// Attach mounts the trees at their original paths below root.
func (t Trees) Attach(root string) (failed error) {
	for i, dir := range t.dirs {
		err := unix.MoveMount(t.fds[i], "", unix.AT_FDCWD, filepath.Join(root, dir), unix.MOVE_MOUNT_F_EMPTY_PATH)
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("preserve the mount at %s: %w", dir, err))
		}
	}
	return failed
}

// Close releases the trees.
func (t Trees) Close() {
	for _, fd := range t.fds {
		_ = unix.Close(fd)
	}
}
