package synchook

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
)

// ListenForUnmount returns a Listener that reports umount(2) of another mount, and delays it, instead of sync(2).
//
// An unmount propagates to whatever is mounted on the same directory in the slaves of the parent mount
// (propagate_umount in fs/pnode.c). The Listener is mounted there, so the caller of umount(2) drops its last reference
// and waits for the reply to FUSE_DESTROY.
//
// parent is a non-recursive open_tree(2) clone of the directory that contains the mount point, and name is the mount
// point's name. The cloned mount must be shared. dir is an empty directory in a private mount. Call Detach for it
// after Close, or after an error.
func ListenForUnmount(parent int, name, dir string) (*Listener, error) {
	attach := func(tree int) error {
		return unix.MoveMount(tree, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	err := unix.MountSetattr(parent, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Propagation: unix.MS_SLAVE})
	if err == nil {
		err = attach(parent)
	}
	if err != nil {
		return nil, fmt.Errorf("mount the parent of %s: %w", name, err)
	}
	// A slave of the mount point alone does not receive other mounts.
	point, err := unix.OpenTree(unix.AT_FDCWD, filepath.Join(dir, name),
		unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_SYMLINK_NOFOLLOW)
	if err != nil {
		return nil, os.NewSyscallError("open_tree", err)
	}
	Detach(dir)
	if err := errors.Join(attach(point), unix.Close(point)); err != nil {
		return nil, fmt.Errorf("mount %s: %w", dir, err)
	}
	l, err := Listen(dir)
	if err == nil {
		l.event = fuse.Destroy
	}
	return l, err
}

// AdoptUnmountListener is AdoptListener for a Listener from ListenForUnmount.
func AdoptUnmountListener(f *os.File) (*Listener, error) {
	l, err := AdoptListener(f)
	if err == nil {
		l.event = fuse.Destroy
	}
	return l, err
}

// Detach removes all mounts on dir.
func Detach(dir string) {
	for unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) == nil {
		continue
	}
}
