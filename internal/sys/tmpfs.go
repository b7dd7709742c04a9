package sys

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Tmpfs is an empty file system in memory that is not mounted yet: a descriptor for move_mount(2). mode is that of its
// root, in octal digits, and attrs are those of fsmount(2).
func Tmpfs(mode string, attrs int) (int, error) {
	fs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(fs) }()
	if err := errors.Join(unix.FsconfigSetString(fs, "mode", mode), unix.FsconfigCreate(fs)); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attrs)
}

// InMemory reports whether a file is on tmpfs or ramfs, and so will not outlast a reboot.
func InMemory(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && (st.Type == unix.RAMFS_MAGIC || st.Type == unix.TMPFS_MAGIC)
}
