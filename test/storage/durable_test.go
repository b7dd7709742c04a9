package storage_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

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
	image := harness.EmptyDisk(t).Path
	device := harness.LoopDevice(t, image)
	c := harness.StartCFS(t, 3)
	c.AttachDisk(device, 2)
	c.MountShared("rw")
	for _, call := range []string{"sync -f /srv/d", "umount /srv/d"} { // node 3 mounts it again
		c.Script(3, "echo "+call+" >/srv/d/file; "+call)
		harness.ExpectOnDisk(t, image, "file", call)
	}
	c.WaitServedBy(2, 3)
	// The nodes share a kernel, whose sync writes the server's disk in any case.
	if got := c.Script(3, `echo >/srv/d/file; sync; awk '$NF == "/srv/d" { print $(NF-1) }' /proc/cluster/cfs`); got != "0" {
		t.Errorf("%s bytes are in the journal after sync", got)
	}

	for i, call := range []string{"onnode 3 sync -f /srv/d", "onnode 1 sync -f /srv/d", "onnode 2 sync"} {
		mapper := fmt.Sprint("mapper", i)
		c.StartJob(3, mapper, "/usr/bin/python3 -c '"+storeMapped+"' "+mapper+" || true")
		c.WaitOutput(3, "cat /run/"+mapper, "stored")
		c.Script(1, call)
		harness.ExpectOnDisk(t, image, "small", mapper)
		harness.ExpectOnDisk(t, image, "large", mapper)
		c.ExpectStatus(nil, "onnode 2 umount /srv/d", 32, "^$", "busy")
		c.Script(3, "read pid _ </run/"+mapper+"; kill $pid")
		c.WaitJob(3, mapper)
	}
	c.Script(2, `for who in "setpriv --reuid=65534" "unshare -Ur"; do
	$who /usr/bin/python3 -c 'import ctypes; assert ctypes.CDLL(None).umount(b"/srv/d") == -1'
done
unshare -m umount /srv/d; test -e /srv/d/file`)

	c.Script(2, "onnode 1 sh -c 'echo last >/srv/d/file'; cd /srv; umount --no-canonicalize d")
	harness.ExpectUnmounted(t, image)
	harness.ExpectOnDisk(t, image, "file", "last")
}

// TestCFSUnsavedAtShutdown checks that sync waits for an absent server, and that a shutdown without it is a failure.
func TestCFSUnsavedAtShutdown(t *testing.T) {
	t.Parallel()
	device := harness.LoopDevice(t, harness.EmptyDisk(t).Path)
	c := harness.StartCFS(t, 3)
	c.AttachDisk(device, 2)
	c.MountShared("rw")
	c.StartJob(3, "writer", "exec 3>/srv/d/file; echo >&3; echo open; while echo >&3; do :; done")
	c.WaitOutput(3, "cat /run/writer", "open")
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.StartJob(3, "sync", "sync")
	c.StartJob(1, "sync", "sync") // waits for the data of node 3
	c.WaitState(1, 2, api.Down)
	if out := c.Must(3, "cat", "/run/sync") + c.Must(1, "cat", "/run/sync"); out != "" {
		t.Errorf("sync has returned without a server: %s", out)
	}
	testkit.Must(t, c.StartNode(c.Context(), 2)) // for the quorum; it does not have the disk any more
	c.WaitState(1, 2, api.Up)
	c.Reboot(3)
	c.WaitJob(1, "sync")
	if !strings.Contains(c.ConsoleLog(3), "the shutdown has failed") {
		t.Error("the console does not report the failure")
	}
	c.WaitOutput(1, "ssi status", "node 3 unmounted /srv/d at ")
	c.Script(1, "clreg del /cfs-unsaved/3")
	c.WaitOutput(1, "ssi status | grep -q unmounted || echo cleared", "cleared")
}

// TestCFSSyncAcrossFailures checks that syncfs covers the other nodes when their writes have failed, and when its own
// node has lost the cluster.
func TestCFSSyncAcrossFailures(t *testing.T) {
	t.Parallel()
	image := harness.EmptyDisk(t).Path
	device := harness.LoopDevice(t, image)
	c := harness.StartCFS(t, 3)
	c.AttachDisk(device, 2)
	c.MountShared("rw")

	// Node 3 does not know that the file has become immutable, so its write fails after it was acknowledged.
	c.StartJob(3, "writer", `exec 3>/srv/d/file; echo >&3; sync /srv/d/file; echo open
until test -e /run/go; do sleep 0.05; done; echo lost >&3`)
	c.WaitOutput(3, "cat /run/writer", "open")
	c.Must(2, "sh", "-c", `nsenter -m -t $(pgrep -P 1 -xf "ssi cfs") sh -c 'chattr +i /run/ssi/cfs/*.disk/file'`)
	c.Script(3, "touch /run/go")
	c.WaitLog(3, "asynchronous change failed")
	for _, n := range []string{"1", "3", "2"} { // each node reports it once
		c.ExpectStatus(nil, "onnode "+n+" sync -f /srv/d", 1, "^$", "error syncing")
		c.KillDaemon(3, "cfs")
		c.Script(1, "onnode "+n+" sync -f /srv/d")
	}

	// Node 1 serves the root, so its programs continue without the cluster.
	c.StartJob(1, "sync", `/usr/bin/python3 -uc 'import ctypes, os, signal
fd, syncfs = os.open("/srv/d", 0), ctypes.CDLL(None).syncfs
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print(os.getpid(), "ready"); signal.sigwait([signal.SIGUSR1]); print("calling"); os._exit(syncfs(fd))'`)
	c.WaitOutput(1, "cat /run/sync", "ready")
	c.StartJob(3, "mapper", "/usr/bin/python3 -c '"+storeMapped+"' mapped")
	c.WaitOutput(3, "cat /run/mapper", "stored")
	testkit.Must(t, errors.Join(c.Cut(c.Context(), 1, 2, false), c.Cut(c.Context(), 1, 3, false)))
	c.WaitStatus(1, "the loss of its lease", func(s *api.ClusterStatus) bool { return !s.Serving })
	c.Must(1, "sh", "-c", "read pid _ </run/sync; kill -USR1 $pid")
	c.WaitConsoleOutput(1, "cat /run/sync", "calling")
	c.WaitState(2, 1, api.Down)
	if out := c.Must(1, "cat", "/run/sync"); strings.Contains(out, "status") {
		t.Errorf("syncfs has returned without the cluster: %s", out)
	}
	testkit.Must(t, errors.Join(c.Heal(c.Context(), 1, 2), c.Heal(c.Context(), 1, 3)))
	c.WaitJob(1, "sync")
	harness.ExpectOnDisk(t, image, "small", "mapped")
}

// TestMigrationStoresWrites checks that a process leaves no unsynced data behind. If its last node died together with
// the server, fsync on the next one would succeed without that data.
func TestMigrationStoresWrites(t *testing.T) {
	t.Parallel()
	image := harness.EmptyDisk(t).Path
	c := harness.StartCFS(t, 3)
	c.AttachDisk(harness.LoopDevice(t, image), 2)
	c.MountShared("rw")
	// Each round has a short time between two of the server's periodic checkpoints.
	for _, text := range []string{"first", "second"} {
		c.StartJob(1, text, `/usr/bin/python3 -Sc 'import ctypes, os, signal
ctypes.CDLL(None).syscall(0x5506, 2)
os.write(os.open("/srv/d/file", os.O_WRONLY | os.O_CREAT), b"`+text+`")
`+strings.Replace(storeMapped, "print(", "ctypes.CDLL(None).syscall(0x5506, 1); print(", 1)+"' "+text+" || true")
		c.WaitOutput(1, "cat /run/"+text, "stored")
		for _, name := range []string{"file", "small", "large"} {
			harness.ExpectOnDisk(t, image, name, text)
		}
		c.Script(1, "read pid _ </run/"+text+"; kill $pid")
		c.WaitJob(1, text)
	}
}
