package survival_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/reserve/reservetest"
	"ssi/cfs/rpc"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// standbyLab has three nodes. Node 2 serves /srv/d from a disk with reservations, which node 3 also reaches.
type standbyLab struct {
	*harness.Cluster
	array       *reservetest.Array
	ports       map[id.Node]*reservetest.Port
	image       string
	transitions int // in the membership history, before any fault
}

// startStandby starts the lab with the given servers in the [[storage]] table, and a tally on nodes 1 and 2.
func startStandby(t *testing.T, servers string) standbyLab {
	t.Helper()
	testkit.NeedRoot(t, "it attaches loop devices")
	image := harness.EmptyDisk(t).Path
	array, err := reservetest.Open(image)
	testkit.Must(t, err)
	t.Cleanup(func() { testkit.Must(t, array.Close()) })
	c := standbyLab{Cluster: harness.StartCFS(t, 3), array: array, image: image}
	c.Must(1, "sed", "-i", `$a[[storage]]\ndir = "/srv/d"\nkind = "shared"\nservers = `+servers, "/etc/ssi/ssi.toml")
	c.KillDaemon(1, "node")
	c.ports = map[id.Node]*reservetest.Port{}
	for _, n := range []id.Node{2, 3} {
		c.ports[n], err = array.Plug(int(n), c.path(n, "/dev/disk"+n.String()))
		testkit.Must(t, err)
	}
	c.MountShared("rw,noinit_itable")
	c.waitHolder(2)
	c.WaitOutput(1, "clreg get "+api.KeyMounts, `"tenure":1`)
	c.StartTally(1, 2)
	c.transitions = len(c.History(1))
	return c
}

// path returns the host's name for a file of node n's daemons.
func (c standbyLab) path(n id.Node, name string) string {
	root, err := c.Root(c.Context(), n)
	testkit.Must(c.T, err)
	return root + name
}

// waitHolder waits until only node n can write to the disk.
func (c standbyLab) waitHolder(n id.Node) {
	c.T.Helper()
	testkit.Eventually(c.T, "node "+n.String()+" holds the disk", func() (held bool) {
		c.array.With(func(u *reservetest.Unit) { held = u.Holder() == int(n) && u.Registered() == 1 })
		return held
	})
}

// finish checks that the cluster has recovered, no node was declared dead, and the data is intact.
func (c standbyLab) finish(server id.Node) {
	c.T.Helper()
	c.WaitConsoleOutput(1, "ssi status", "Nothing is wrong")
	c.WaitTallyProgress(1, 2)
	c.FinishTally(1, 2)
	if changes := c.History(1)[c.transitions:]; len(changes) > 0 {
		c.T.Errorf("the membership has changed: %+v", changes)
	}
	c.waitHolder(server)
	c.Script(server, "umount /srv/d")
	if out, err := exec.Command("e2fsck", "-fn", c.image).CombinedOutput(); err != nil {
		c.T.Errorf("e2fsck: %v\n%s", err, out)
	}
}

// hangDisk blocks every open and read in the file system on node 2's disk, until release is called or this process
// exits. If inFlight is set, that node's statistics show a request that never completes. Otherwise they show nothing,
// and opening the device blocks. lateWrite writes through that node's mount.
//
// It uses unanswered fanotify permission events, because holding block requests would also block the host's sync(2).
func (c standbyLab) hangDisk(inFlight bool) (lateWrite func() error, release func()) {
	c.T.Helper()
	dirs, _ := filepath.Glob(c.path(2, "/run/ssi/cfs/cfs-2-*.disk"))
	if len(dirs) != 1 {
		c.T.Fatalf("node 2 has the disks %q, want one", dirs)
	}
	device := c.path(2, "/dev/disk2")
	var mounted, plugged unix.Stat_t
	if unix.Stat(dirs[0], &mounted) != nil || unix.Stat(device, &plugged) != nil || mounted.Dev != plugged.Rdev {
		c.T.Fatalf("%s is not on the test's disk", dirs[0])
	}
	late, err := os.Create(dirs[0] + "/late")
	testkit.Must(c.T, err)
	group, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC, unix.O_RDONLY)
	testkit.Must(c.T, err)
	unblock := sync.OnceFunc(func() { _, _ = late.Close(), unix.Close(group) })
	c.T.Cleanup(unblock)
	fake, covered := c.path(2, "/run/hung"), "/dev/disk2"
	testkit.Must(c.T, os.WriteFile(fake, []byte("1 0 0 0 1 0 0 0 1 0 0 0 0 0 0 0 0\n"), 0o600))
	if inFlight {
		covered = fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(plugged.Rdev), unix.Minor(plugged.Rdev))
	}
	c.Must(2, "mount", "--bind", "/run/hung", covered)
	if !inFlight {
		testkit.Must(c.T, unix.FanotifyMark(group, unix.FAN_MARK_ADD, unix.FAN_OPEN_PERM, unix.AT_FDCWD, fake))
	}
	release = func() {
		c.Must(2, "umount", "--lazy", covered)
		unblock()
	}
	const events = unix.FAN_OPEN_PERM | unix.FAN_ACCESS_PERM | unix.FAN_ONDIR
	err = unix.FanotifyMark(group, unix.FAN_MARK_ADD|unix.FAN_MARK_FILESYSTEM, events, unix.AT_FDCWD, dirs[0])
	testkit.Must(c.T, err)
	return func() error {
		if _, err := late.WriteString("late"); err != nil {
			return err
		}
		return late.Sync()
	}, release
}

const stalledMessage = "/srv/d: the disk does not respond"

// TestHandoverOfHungDisk: a server whose disk hangs hands it over, and cannot write to it afterwards. Programs on all
// nodes continue while the hang lasts.
func TestHandoverOfHungDisk(t *testing.T) {
	t.Parallel()
	c := startStandby(t, "[2, 3]")
	lateWrite, release := c.hangDisk(false)
	c.WaitConsoleOutput(1, "ssi status", stalledMessage)
	c.waitHolder(3)
	c.WaitTallyProgress(1, 2)

	written := c.ports[2].Written()
	if lateWrite() == nil {
		t.Error("the old server's mount accepted a write")
	}
	release()
	c.WaitConsoleOutput(1, "ssi status", "Nothing is wrong")
	if late := c.ports[2].Written() - written; late > 0 {
		t.Errorf("%d writes of the old server reached the disk", late)
	}
	c.Script(1, "ssi cfs move /srv/d 2")
	c.finish(2)
}

// TestHandoverKeepsReservation: the old server stays fenced if the disk is unmounted while it still hangs there.
func TestHandoverKeepsReservation(t *testing.T) {
	t.Parallel()
	testkit.Long(t, "the hang lasts over 30 s")
	c := startStandby(t, "[2, 3]")
	lateWrite, _ := c.hangDisk(true)
	c.waitHolder(3)
	c.FinishTally(1, 2)
	c.Script(3, "umount /srv/d")
	c.WaitLog(3, "keeping the reservation")
	if lateWrite() == nil {
		t.Error("the old server's mount accepted a write")
	}
}

// hungDevice returns functions that start and end a hang of every open of node n's device.
func (c standbyLab) hungDevice(n id.Node) (hang, release func()) {
	c.T.Helper()
	device, fake := c.path(n, "/dev/disk"+n.String()), c.path(n, "/dev/hung")
	testkit.Must(c.T, os.WriteFile(fake, nil, 0o600))
	group, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC, unix.O_RDONLY)
	testkit.Must(c.T, err)
	unblock := sync.OnceFunc(func() { _ = unix.Close(group) })
	c.T.Cleanup(unblock)
	testkit.Must(c.T, unix.FanotifyMark(group, unix.FAN_MARK_ADD, unix.FAN_OPEN_PERM, unix.AT_FDCWD, fake))
	swap := func() {
		if err := unix.Renameat2(unix.AT_FDCWD, device, unix.AT_FDCWD, fake, unix.RENAME_EXCHANGE); err != nil {
			c.T.Error(err)
		}
	}
	return sync.OnceFunc(swap), func() { swap(); unblock() }
}

// expectHandover checks that server takes the disk while it hangs on victim, which cannot write to it afterwards.
func (c standbyLab) expectHandover(victim, server id.Node, release func()) {
	c.T.Helper()
	c.WaitConsoleOutput(1, "ssi status", stalledMessage)
	c.waitHolder(server)
	c.WaitTallyProgress(1, 2)
	written := c.ports[victim].Written()
	release()
	c.finish(server)
	if late := c.ports[victim].Written() - written; late > 0 {
		c.T.Errorf("%d writes of node %d reached the disk", late, victim)
	}
}

// TestHandoverDuringMount: a disk that hangs after its next server has reserved it returns to the previous one.
func TestHandoverDuringMount(t *testing.T) {
	t.Parallel()
	testkit.Long(t, "the hang lasts over 30 s")
	c := startStandby(t, "[2, 3]")
	hang, release := c.hungDevice(3)
	c.array.With(func(*reservetest.Unit) { c.ports[3].OnCommand = hang })
	c.StartJob(1, "move", "ssi cfs move /srv/d 3 2>&1 || :")
	c.expectHandover(3, 2, release)
	if out := c.WaitJob(1, "move"); !strings.Contains(out, "the disk stays with node 2") {
		t.Errorf("the move ended with %q", out)
	}
}

// TestHandoverDuringUnmount: a move completes although the disk hangs while the old server releases it.
func TestHandoverDuringUnmount(t *testing.T) {
	t.Parallel()
	testkit.Long(t, "the hang lasts over 30 s")
	c := startStandby(t, "[2, 3]")
	hang, release := c.hungDevice(2)
	stamp := func() string { return c.Must(2, "sh", "-c", "stat -c %X /run/ssi/cfs/cfs-2-*.disk/"+rpc.StateDir) }
	before := stamp()
	resume := c.StopDaemon(3, "cfs") // the move waits for the target's check, which follows that of the server
	c.StartJob(1, "move", "ssi cfs move /srv/d 3")
	testkit.Eventually(t, "the server has checked the disk", func() bool { return stamp() != before })
	hang()
	resume()
	c.expectHandover(2, 3, release)
	c.WaitJob(1, "move")
}

// TestHandoverIgnoresOtherDisks: the next server does not examine a disk with another WWID, which might hang. If it
// read this one, it would find the same UUID twice.
func TestHandoverIgnoresOtherDisks(t *testing.T) {
	t.Parallel()
	c := startStandby(t, "[2, 3]")
	_, err := c.array.Plug(4, c.path(3, "/dev/another"))
	testkit.Must(t, err)
	c.Must(3, "sh", "-ec", "d=/sys/dev/block/$(stat -c %Hr:%Lr /dev/another); mount -t tmpfs none $d; echo naa.1 >$d/wwid")
	c.Script(1, "ssi cfs move /srv/d 3")
	c.finish(3)
}

// TestHandoverWithoutStandby: if no other node can take a hung disk, programs wait for it and can be killed.
func TestHandoverWithoutStandby(t *testing.T) {
	t.Parallel()
	testkit.Long(t, "each hang lasts over 30 s")
	for name, test := range map[string]struct{ servers, log string }{
		"none":  {"[2, 9]", "no other server is available"},
		"blind": {"[2, 1]", "this node cannot take it over"},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStandby(t, test.servers)
			_, release := c.hangDisk(true)
			c.WaitConsoleOutput(1, "ssi status", stalledMessage)
			c.WaitLog(2, test.log)
			for _, n := range harness.FirstNodes(3) {
				out := c.Script(n, "timeout --foreground -s KILL 1 sync /srv/d/tally || echo $?")
				c.ExpectEqual("the status of a killed program", strings.TrimSpace(out), "137")
			}
			release()
			c.finish(2)
		})
	}
}

// TestHandoverNotNeededForLargePackets: a server whose link drops large packets keeps serving with small ones.
func TestHandoverNotNeededForLargePackets(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	dropLargePackets(t, 2, 576)
}

// TestHandoverNotNeededForRootServer is the same for the root's server, which has no standby.
func TestHandoverNotNeededForRootServer(t *testing.T) {
	t.Parallel()
	testkit.Long(t, "a second lab for lost large packets")
	dropLargePackets(t, 1, 1400)
}

func dropLargePackets(t *testing.T, victim id.Node, mtu int) {
	c := startStandby(t, "[2, 3]")
	c.StartJob(1, "remote",
		"onnode 2 sh -c ': >/run/waiting; until [ -e /run/go ]; do sleep 0.2; done; head -c 99999 /dev/zero' | wc -c")
	c.WaitConsoleOutput(2, "ls /run", "waiting")
	c.StartJob(3, "writer", `until [ -e /run/go ]; do sleep 0.2; done
head -c 1M /dev/urandom | tee /srv/d/large | cksum; sync /srv/d/large`)
	c.StartJob(2, "reader", "until [ -e /run/written ]; do sleep 0.2; done; cksum </srv/d/large")
	testkit.Must(t, c.DropLarge(c.Context(), victim, 0, mtu))
	c.Must(2, "touch", "/run/go")
	c.Must(3, "touch", "/run/go")
	c.WaitConsoleOutput(2, "ssi status", "drops large packets")
	sum := c.WaitJob(3, "writer")
	c.Must(1, "clreg", "put", "/large", strings.Repeat("x", 4000))
	c.Must(2, "touch", "/run/written")
	c.ExpectEqual("the checksum on node 1", c.Script(1, "cksum </srv/d/large"), sum)
	c.ExpectEqual("the checksum on node 2", c.WaitJob(2, "reader"), sum)
	c.WaitTallyProgress(1, 2)
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.ExpectEqual("the output of a remote command", c.WaitJob(1, "remote"), "99999")
	c.finish(2)
}
