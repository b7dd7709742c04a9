package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vm"
)

// CollidingMountPoint has the same default device number on node 1 as /srv/d.
const CollidingMountPoint = "/srv/3034"

// BlankImage creates a sparse disk image of size bytes and returns its path.
func BlankImage(t *testing.T, size int64) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "leg.img")
	testkit.Must(t, os.WriteFile(path, nil, 0o600))
	testkit.Must(t, os.Truncate(path, size))
	return path
}

// EmptyDisk creates a disk with an empty ext4 file system labelled data.
func EmptyDisk(t *testing.T) vm.Disk {
	t.Helper()
	path := filepath.Join(t.TempDir(), "empty.img")
	testkit.Must(t, os.WriteFile(path, nil, 0o600))
	testkit.Must(t, os.Truncate(path, 64<<20))
	if out, err := exec.Command("mke2fs", "-q", "-F", "-t", "ext4", "-L", "data", path).CombinedOutput(); err != nil {
		t.Fatalf("mke2fs: %v: %s", err, out)
	}
	return vm.Disk{Path: path}
}

// LoopDevice attaches an image to a loop device until the test ends, and returns "MAJOR MINOR".
func LoopDevice(t *testing.T, image string) string {
	t.Helper()
	out, err := exec.Command("losetup", "--find", "--show", image).CombinedOutput()
	if err != nil {
		t.Skipf("skipped: no loop device: %v: %s", err, out)
	}
	device := strings.TrimSpace(string(out))
	t.Cleanup(func() { testkit.Must(t, exec.Command("losetup", "--detach", device).Run()) })
	number, err := os.ReadFile("/sys/block/" + filepath.Base(device) + "/dev")
	testkit.Must(t, err)
	return strings.ReplaceAll(strings.TrimSpace(string(number)), ":", " ")
}

// AttachDisk makes a device from LoopDevice available as /dev/diskN on each node N.
func (c *Cluster) AttachDisk(device string, nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		c.Must(n, "sh", "-c", fmt.Sprintf("rm -f /dev/disk%d; mknod /dev/disk%[1]d b %s", n, device))
	}
}

// MountShared mounts the disk of node 2 at /srv/d, and waits until nodes 1 to 3 have the mount.
func (c *Cluster) MountShared(options string) {
	c.T.Helper()
	c.Script(2, "mkdir -p /srv/d; mount -o "+options+" /dev/disk2 /srv/d")
	c.WaitServedBy(2, 1, 2, 3)
}

// WaitServedBy waits until the nodes get /srv/d from server.
func (c *Cluster) WaitServedBy(server id.Node, nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		c.WaitOutput(n, "findmnt -no FSTYPE /srv/d", api.KindCFS)
		c.WaitOutput(n, fmt.Sprintf("grep -E '^%d +true ' /proc/cluster/cfs", server), "/srv/d")
	}
}

// ExpectOnDisk checks that a file would start with want if the disk in image were unplugged now.
func ExpectOnDisk(t *testing.T, image, name, want string) {
	t.Helper()
	got, err := exec.Command("sh", "-c", `cp "$0" "$1" && { e2fsck -fy "$1" >&2; debugfs -R "cat $2" "$1"; }`,
		image, filepath.Join(t.TempDir(), "copy"), name).Output()
	if err != nil || !strings.HasPrefix(string(got), want) {
		t.Errorf("%s on the disk: got %.20q, %v; want %q", name, got, err, want)
	}
}

// ExpectUnmounted checks that the file system in image is cleanly unmounted.
func ExpectUnmounted(t *testing.T, image string) {
	t.Helper()
	out, err := exec.Command("dumpe2fs", "-h", image).Output()
	if err != nil || strings.Contains(string(out), "needs_recovery") {
		t.Errorf("the disk is still mounted (%v)", err)
	}
}
