package bootdisk

import (
	"os"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// A boot loader does not replay the journal, and neither does debugfs. After a power cut it must find the new menu.
func TestMenuIsReadableWithoutJournal(t *testing.T) {
	testkit.NeedRoot(t, "it mounts a disk")
	m, image := newMachine(t), t.TempDir()+"/disk"
	runtime.LockOSThread() // the thread ends with the test, and its mounts with it
	testkit.Must(t, unix.Unshare(unix.CLONE_NEWNS))
	const mount = `mount --make-rprivate /; mke2fs -qt ext4 -d "$0/boot" "$1" 16M; mount -o loop "$1" "$0/boot"`
	if out, err := exec.Command("sh", "-ec", mount, m.Root, image).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	defer func() { testkit.Must(t, unix.Unmount(m.Root+"/boot", unix.MNT_DETACH)) }()

	m.put(m.Shared, k2, 1)
	m.expect(k2, k1, "", k1, k2)
	want, err := os.ReadFile(m.Root + grubMenu)
	testkit.Must(t, err)
	if got, err := exec.Command("debugfs", "-R", "cat /grub/grub.cfg", image).Output(); string(got) != string(want) {
		t.Errorf("the loader reads (%v):\n%s\nwant:\n%s", err, got, want)
	}
}
