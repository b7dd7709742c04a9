package cfs

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestGenerations(t *testing.T) {
	testkit.NeedRoot(t, "it mounts")
	dir, root := t.TempDir(), t.TempDir()
	testkit.WriteFile(t, filepath.Join(dir, "tree/etc/passwd"), "", 0o644)
	mount := exec.Command("sh", "-ec", "mke2fs -qt ext4 -d tree disk 4M; mount -o loop disk "+root)
	mount.Dir = dir
	if out, err := mount.CombinedOutput(); err != nil {
		t.Skipf("skipped: no file system on a loop device: %v: %s", err, out)
	}
	t.Cleanup(func() { unix.Unmount(root, unix.MNT_DETACH) })
	if err := checkGenerations(root); err == nil || !strings.Contains(err.Error(), "/etc/passwd has no generation") {
		t.Errorf("of an image: %v", err)
	}
	testkit.Must(t, unix.Unlink(filepath.Join(root, "etc/passwd")))
	testkit.WriteFile(t, filepath.Join(root, "etc/passwd"), "", 0o644)
	testkit.Must(t, checkGenerations(root))
}
