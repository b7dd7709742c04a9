package storage_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ssi/cfs/reserve"
	"ssi/cfs/reserve/reservetest"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// reservedDisk is a lab of three nodes, of which the second and the third reach a disk with reservations.
type reservedDisk struct {
	sharedDisk
	array *reservetest.Array
	ports map[id.Node]*reservetest.Port
}

// startReserved starts the lab with the disk attached but not mounted.
func startReserved(t *testing.T, size string, change ...func(*lab.Options)) reservedDisk {
	t.Helper()
	image := t.TempDir() + "/image"
	testkit.Must(t, exec.Command("mkfs.ext4", "-q", image, size).Run())
	array := openArray(t, image)
	c := reservedDisk{sharedDisk{Cluster: harness.StartCFS(t, 3, change...), image: image}, array, map[id.Node]*reservetest.Port{}}
	c.Must(1, "sh", "-c", `printf '[[storage]]\ndir = "/srv/d/"\nkind = "shared"\nservers = [2, 3]\n' >>/etc/ssi/ssi.toml`)
	c.KillDaemon(1, "node")
	c.connect(2)
	c.connect(3)
	return c
}

// openArray makes an image a disk with reservations.
func openArray(t *testing.T, image string) *reservetest.Array {
	t.Helper()
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		t.Skipf("skipped: no loop devices: %v", err)
	}
	array, err := reservetest.Open(image)
	if err != nil {
		t.Skipf("skipped: %v", err)
	}
	t.Cleanup(func() { testkit.Must(t, array.Close()) })
	return array
}

// connect gives a node the disk, as /dev/diskN.
func (c reservedDisk) connect(n id.Node) {
	c.T.Helper()
	root, err := c.Root(c.Context(), n)
	testkit.Must(c.T, err)
	c.ports[n], err = c.array.Plug(int(n), root+"/dev/disk"+n.String())
	testkit.Must(c.T, err)
}

// heldBy waits until a node has the disk, by the registry and by the disk itself, and no other one can write.
func (c reservedDisk) heldBy(n id.Node) {
	c.T.Helper()
	testkit.Eventually(c.T, "node "+n.String()+" has the disk", func() (held bool) {
		e := c.entry()
		c.array.With(func(u *reservetest.Unit) { held = u.Holder() == int(n) && u.Registered() == 1 })
		return held && e.Node == n && e.Move.Step == "" && e.Shared.Reserved() && e.Shared.Since == e.Shared.Tenure
	})
}

// powerOff is a power cut: what the node has cached does not reach the disk.
func (c reservedDisk) powerOff(n id.Node) {
	c.T.Helper()
	c.ports[n].Cut()
	testkit.Must(c.T, c.Crash(c.Context(), n))
}

// powerOn starts a node that is off.
func (c reservedDisk) powerOn(n id.Node) {
	c.T.Helper()
	c.WaitState(1, n, api.Down)
	testkit.Must(c.T, c.StartNode(c.Context(), n))
	c.connect(n)
	c.WaitSettled(3)
	testkit.Eventually(c.T, "it has its root", func() bool {
		_, status := c.Try(n, "test", "-e", api.RootMark)
		return status == 0
	})
}

// released unmounts the disk for all, and checks it.
func (c reservedDisk) released() {
	c.T.Helper()
	c.Script(c.entry().Node, "umount /srv/d")
	unmounted(c.Cluster, c.image, 1, 2, 3)
	testkit.Eventually(c.T, "the disk is not reserved", func() (free bool) {
		c.array.With(func(u *reservetest.Unit) { free = u.Registered() == 0 })
		return free
	})
}

// TestTakeover: programs continue without errors when their disk's server loses power or is frozen. The disk rejects
// the writes of the resumed server.
func TestTakeover(t *testing.T) {
	t.Parallel()
	c := startReserved(t, "64M")
	c.MountShared("rw")
	c.heldBy(2)
	c.Subtest("ssi lock", namedLocks)
	c.StartTally(1, 3)

	c.powerOff(2)
	c.heldBy(3)
	c.WaitTallyProgress(1, 3)
	c.powerOn(2)
	c.WaitServedBy(3, 2)
	c.FinishTally(1, 3)

	c.Script(1, "rm /srv/d/*1 /srv/d/tally /run/enough /run/tallying")
	c.StartTally(1)
	root, err := c.Root(c.Context(), 3)
	testkit.Must(t, err)
	stale, err := os.Create(root + "/run/ssi/cfs/" + c.entry().Source + ".disk/stale")
	testkit.Must(t, err)
	defer stale.Close()
	testkit.Must(t, c.Pause(c.Context(), 3))
	c.heldBy(2)
	c.Script(1, "ssi lock held true") // node 3 held this lock
	c.WaitTallyProgress(1)
	_, _ = stale.WriteString("of a server that was fenced")
	if err := stale.Sync(); err == nil || c.ports[3].Refused() == 0 {
		t.Errorf("the former server syncs with %v, and %d of its writes were refused", err, c.ports[3].Refused())
	}
	_ = stale.Close()
	testkit.Must(t, c.Resume(c.Context(), 3))
	c.WaitSettled(3)
	c.WaitServedBy(2, 3)
	c.WaitOutput(3, "cat /srv/d/stale 2>/dev/null | wc -c", "0")
	c.FinishTally(1)
	c.released()
}

// TestCFSTakeoverOfLostDisk: a live server that has lost its disk, or started without it, hands it over, and no
// program sees an error.
func TestCFSTakeoverOfLostDisk(t *testing.T) {
	c := startReserved(t, "64M")
	c.MountShared("rw")
	c.heldBy(2)
	c.StartTally(1, 2)
	c.ports[2].Cut()
	c.heldBy(3)
	c.WaitTallyProgress(1, 2)

	c.Must(2, "sh", "-c", "rm /dev/disk2*")
	c.powerOff(3)
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitSettled(3)
	c.WaitLog(3, "disk not found")
	c.connect(2)
	c.heldBy(2)
	c.WaitTallyProgress(1, 2)
	c.FinishTally(1, 2)
	c.released()
}

// TestCFSTakeoverOnCommand: a move and a clean shutdown of the server both transfer the reservation.
func TestCFSTakeoverOnCommand(t *testing.T) {
	testkit.Rotate(t)
	c := startReserved(t, "64M")
	c.MountShared("rw")
	c.heldBy(2)
	c.StartTally(1, 2)
	c.Expect(nil, "ssi cfs move /srv/d 3", "^Node 3 serves /srv/d.\n$")
	c.heldBy(3)
	c.WaitTallyProgress(1, 2)
	port := c.ports[3]
	c.Reboot(3)
	c.heldBy(2)
	if !strings.Contains(c.ConsoleLog(3), "handed over a disk") {
		t.Error("the server has left before the next one had the disk")
	}
	if c.connect(3); port.Refused() > 0 {
		t.Errorf("the server was fenced while it ended: %d writes were refused", port.Refused())
	}
	for _, role := range []string{"cfs", "node"} {
		c.KillDaemon(2, role)
		c.WaitTallyProgress(1, 2)
		c.heldBy(2)
	}
	c.FinishTally(1, 2)
	c.released()
}

// TestCFSTakeoverRefusals: a refused takeover is reported in one line and leaves the disk unchanged.
func TestCFSTakeoverRefusals(t *testing.T) {
	c := startReserved(t, "64M")
	const stranger, key = 9, 0x1234
	helper := "/dev/disk2" + reserve.HelperSuffix
	strangerDoes := func(commands ...reserve.Command) {
		c.array.With(func(u *reservetest.Unit) {
			for _, command := range commands {
				testkit.Must(t, u.Do(stranger, command))
			}
		})
	}
	c.Must(2, "mv", helper, helper+".away")
	c.MountShared("rw")
	c.WaitMatch(1, "ssi status", "/srv/d: no other node can take it over: /dev/disk2: the disk has no persistent reservations")
	c.Must(2, "mv", helper+".away", helper)
	c.heldBy(2)
	c.StartTally(1)

	c.Must(3, "mv", "/dev/disk3", "/run/disk3")
	c.powerOff(2)
	c.WaitMatch(1, "ssi status", "/srv/d: this node cannot take it over: disk not found")

	var held uint64
	c.array.With(func(u *reservetest.Unit) { held = u.Key(2) })
	strangerDoes(reserve.Command{Op: reserve.Register, Key: key}, reserve.Command{Op: reserve.Preempt, Key: key, Old: held})
	before := digestOf(t, c.image)
	c.Must(3, "mv", "/run/disk3", "/dev/disk3")
	c.WaitMatch(1, "ssi status", "/srv/d: this node cannot take it over: /dev/disk3: another machine has reserved the disk")
	if c.array.With(func(u *reservetest.Unit) {
		if u.Holder() != stranger {
			t.Errorf("machine %d holds the disk", u.Holder())
		}
	}); digestOf(t, c.image) != before {
		t.Error("the disk of a stranger has changed")
	}

	// The kernel of the last server has noted errors. Bitmap checksums can be wrong until the journal is replayed, and
	// debugfs exits with 0 even if it cannot open the image.
	harness.HostScript(t, filepath.Dir(c.image), "debugfs -nw -R 'ssv state 2' image && dumpe2fs -h image | grep 'with errors'")
	strangerDoes(reserve.Command{Op: reserve.Register, Old: key})
	c.heldBy(3)
	c.WaitLog(3, "running e2fsck on a disk with errors")
	c.WaitTallyProgress(1)
	c.powerOn(2)
	c.FinishTally(1)
	c.released()
}

func digestOf(t *testing.T, path string) string {
	t.Helper()
	out, err := exec.Command("sha256sum", path).Output()
	testkit.Must(t, err)
	return strings.Fields(string(out))[0]
}

// TestCFSExternalStorage: each node passes an external [[storage]] entry to the distribution's mount, and reports its
// errors. A lab has no NFS, so the test supplies a fake mount.nfs.
func TestCFSExternalStorage(t *testing.T) {
	c := harness.StartCFS(t, 3)
	c.Must(1, "sed", "-i", `$a[[storage]]\ndir = "/srv/e"\nkind = "external"\nsource = "filer:/e"\ntype = "nfs"\noptions = "vers=4.2"`,
		"/etc/ssi/ssi.toml")
	helper := func(script string) {
		c.RunLogin(1, "#!/bin/sh\n"+script, "install", "/dev/stdin", "/sbin/mount.nfs")
		c.KillDaemon(1, "node")
	}
	helper("echo no such export >&2; exit 32")
	c.WaitMatch(1, "ssi status", `/srv/e: \[\[storage]]: no such export`)
	helper(`mount -t tmpfs "$*" "$2"`)
	c.WaitOutput(1, "findmnt -no SOURCE /srv/e", "filer:/e /srv/e -o rw,vers=4.2\n")
	c.Reboot(2)
	c.WaitOutput(2, "findmnt -no SOURCE /srv/e", "filer:/e /srv/e -o rw,vers=4.2\n")
}
