package devshm

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The switch to the shared root moves /dev. The directory that it leaves behind must not get the mount.
func TestMountOverMovedTmpfs(t *testing.T) {
	testkit.NeedRoot(t, "it mounts")
	before, after, shared := t.TempDir(), t.TempDir(), t.TempDir()
	testkit.WriteFile(t, shared+"/file", "", 0o644)
	testkit.Must(t, sys.OnThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		if err := unix.Mount("tmpfs", after, "tmpfs", 0, ""); err != nil {
			return err
		}
		s := &Server{}
		if s.tmpfs.root, err = unix.Open(after, unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
			return err
		}
		defer func() { _ = unix.Close(s.tmpfs.root) }()
		tree, err := unix.OpenTree(unix.AT_FDCWD, shared, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return err
		}
		mount := os.NewFile(uintptr(tree), shared)
		defer func() { _ = mount.Close() }()
		if s.mountOver(before, mount) == nil {
			t.Error("the file system is mounted where the tmpfs no longer is")
		}
		if err := s.mountOver(after, mount); err != nil {
			return err
		}
		return unix.Access(after+"/file", unix.F_OK)
	}))
}
