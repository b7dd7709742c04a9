package nfsd

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// A disk that is unmounted is free, and one that is mounted later is not served.
func TestTreeHoldsNoOtherMounts(t *testing.T) {
	testkit.NeedRoot(t, "mounts")
	root := t.TempDir()
	proc, err := os.OpenRoot("/proc")
	testkit.Must(t, err)
	defer func() { _ = proc.Close() }()
	dir, err := proc.Open(".")
	testkit.Must(t, err)
	defer func() { _ = dir.Close() }()
	mount := func(at string) error {
		return errors.Join(os.MkdirAll(at, 0o755), unix.Mount("none", at, "tmpfs", 0, ""))
	}
	enter := func(ns *os.File) error { return unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS) }
	var served tree
	defer served.close()
	var mounts []byte
	testkit.Must(t, sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		node, err := os.Open("/proc/thread-self/ns/mnt")
		if err != nil {
			return err
		}
		defer func() { _ = node.Close() }()
		err = errors.Join(mount(root), mount(root+"/early"),
			served.assemble(dir, root, nil), enter(node),
			unix.Unmount(root+"/early", 0), mount(root+"/late"), enter(served.namespace))
		if err == nil {
			mounts, err = fs.ReadFile(proc.FS(), "thread-self/mountinfo")
		}
		return err
	}))
	for path, want := range map[string]bool{assembly: true, root + "/early": false, assembly + "/late": false} {
		if got := strings.Contains(string(mounts), " "+path+" "); got != want {
			t.Errorf("%s is mounted: %t, want %t", path, got, want)
		}
	}
}
