package test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

// onDisk expects that a file would start with want if the disk in image were unplugged now.
func onDisk(t *testing.T, image, name, want string) {
	t.Helper()
	got, err := exec.Command("sh", "-c", `cp "$0" "$1" && { e2fsck -fy "$1" >&2; debugfs -R "cat $2" "$1"; }`,
		image, filepath.Join(t.TempDir(), "copy"), name).Output()
	if err != nil || !strings.HasPrefix(string(got), want) {
		t.Errorf("%s on the disk: got %.20q, %v; want %q", name, got, err, want)
	}
}

// unmountedNow expects that the file system in image is cleanly unmounted.
func unmountedNow(t *testing.T, image string) {
	t.Helper()
	if out, err := exec.Command("dumpe2fs", "-h", image).Output(); err != nil || strings.Contains(string(out), "needs_recovery") {
		t.Errorf("the disk is still mounted (%v)", err)
	}
}

// storeMapped stores its argument through mappings of a small and a large file, which use different caches. It keeps
// the files mapped.
const storeMapped = `import mmap, os, signal, sys
maps = []
for name, size in ("small", 4096), ("large", 1 << 20):
    with open("/srv/d/" + name, "wb") as f: f.truncate(size)
    fd = os.open("/srv/d/" + name, os.O_RDWR)
    maps.append(mmap.mmap(fd, 0))
    maps[-1].write(sys.argv[1].encode())
print(os.getpid(), "stored", sys.argv[1], flush=True)
signal.pause()
`

// TestCFSDurable checks that sync, syncfs and umount return only when the server's disk has the data.
func TestCFSDurable(t *testing.T) {
	t.Parallel()
	image := emptyDisk(t).Path
	device := loopDevice(t, image)
	c := startCFS(t, 3)
	c.plug(device, 2)
	c.mountShared("rw")
	for _, call := range []string{"sync -f /srv/d", "umount /srv/d"} { // node 3 mounts it again
		c.user(3, "echo "+call+" >/srv/d/file; "+call)
		onDisk(t, image, "file", call)
	}
	c.servedBy(2, 3)
	// The nodes share a kernel, whose sync writes the server's disk in any case.
	if got := c.user(3, `echo >/srv/d/file; sync; awk '$NF == "/srv/d" { print $(NF-1) }' /proc/cluster/cfs`); got != "0" {
		t.Errorf("%s bytes are in the journal after sync", got)
	}

	for i, call := range []string{"onnode 3 sync -f /srv/d", "onnode 1 sync -f /srv/d", "onnode 2 sync"} {
		mapper := fmt.Sprint("mapper", i)
		c.behind(3, mapper, "/usr/bin/python3 -c '"+storeMapped+"' "+mapper+" || true")
		c.userSees(3, "cat /run/"+mapper, "stored")
		c.user(1, call)
		onDisk(t, image, "small", mapper)
		onDisk(t, image, "large", mapper)
		c.stockFails(nil, "onnode 2 umount /srv/d", 32, "^$", "busy")
		c.user(3, "read pid _ </run/"+mapper+"; kill $pid")
		c.ends(3, mapper)
	}
	c.user(2, `for who in "setpriv --reuid=65534" "unshare -Ur"; do
	$who /usr/bin/python3 -c 'import ctypes; assert ctypes.CDLL(None).umount(b"/srv/d") == -1'
done
unshare -m umount /srv/d; test -e /srv/d/file`)

	c.user(2, "onnode 1 sh -c 'echo last >/srv/d/file'; cd /srv; umount --no-canonicalize d")
	unmountedNow(t, image)
	onDisk(t, image, "file", "last")
}

// TestCFSUnsavedAtShutdown checks that sync waits for an absent server, and that a shutdown without it is a failure.
func TestCFSUnsavedAtShutdown(t *testing.T) {
	t.Parallel()
	device := loopDevice(t, emptyDisk(t).Path)
	c := startCFS(t, 3)
	c.plug(device, 2)
	c.mountShared("rw")
	c.behind(3, "writer", "exec 3>/srv/d/file; echo >&3; echo open; while echo >&3; do :; done")
	c.userSees(3, "cat /run/writer", "open")
	testkit.Must(t, c.Crash(c.ctx(), 2))
	c.behind(3, "sync", "sync")
	c.behind(1, "sync", "sync") // waits for the data of node 3
	c.state(1, 2, api.Down)
	if out := c.do(3, "cat", "/run/sync") + c.do(1, "cat", "/run/sync"); out != "" {
		t.Errorf("sync has returned without a server: %s", out)
	}
	testkit.Must(t, c.StartNode(c.ctx(), 2)) // for the quorum; it does not have the disk any more
	c.state(1, 2, api.Up)
	c.reboot(3)
	c.ends(1, "sync")
	if !strings.Contains(c.console(3), "the shutdown has failed") {
		t.Error("the console does not report the failure")
	}
	c.userSees(1, "ssi status", "node 3 unmounted /srv/d at ")
	c.user(1, "clreg del /cfs-unsaved/3")
	c.userSees(1, "ssi status | grep -q unmounted || echo cleared", "cleared")
}
