package storage_test

import (
	"fmt"
	"os/exec"
	"testing"

	"ssi/cfs/reserve"
	"ssi/cfs/reserve/reservetest"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// storedRoot is a lab whose root is to be on a disk with reservations.
type storedRoot struct {
	reservedDisk
	nodes []id.Node
}

const withPython = vmtest.Services + ",python3"

// startStored starts a Debian lab with extra packages and a blank disk. Node 1 serves the root from its own disk.
func startStored(t *testing.T, n int, packages string, change ...func(*lab.Options)) storedRoot {
	t.Helper()
	image := t.TempDir() + "/image"
	testkit.Must(t, exec.Command("truncate", "--size=3G", image).Run())
	if err := lab.CheckCFS(image); err != nil {
		t.Skipf("skipped: %v", err)
	}
	array := openArray(t, image)
	change = append([]func(*lab.Options){func(o *lab.Options) { o.CFS, o.Services = true, false }}, change...)
	shared := sharedDisk{Cluster: harness.StartServices(t, n, packages, nil, change...), image: image}
	return storedRoot{reservedDisk{shared, array, map[id.Node]*reservetest.Port{}}, harness.FirstNodes(n)}
}

// configure adds the root's [[storage]] table to the ssi.toml of the first of two servers.
func (c storedRoot) configure(server, next id.Node) {
	c.T.Helper()
	c.Must(1, "sed", "-i", `s/^root = .*/root = "taken"/`, "/etc/ssi/ssi.toml")
	c.Must(server, "sed", "-i", "-e", `s/^root = .*/root = "cfs"/`, "-e", fmt.Sprintf(
		`$a[[storage]]\ndir = "/"\nkind = "shared"\nservers = [%d, %d]\ndevices = ["/dev/disk%[1]d"]`, server, next),
		"/etc/ssi/ssi.toml")
}

// blackout cuts the power of all nodes.
func (c storedRoot) blackout() {
	c.T.Helper()
	for _, p := range c.ports {
		p.Cut()
	}
	for _, n := range c.nodes {
		testkit.Must(c.T, c.Crash(c.Context(), n))
	}
}

// switchOn starts nodes, and gives them the disk.
func (c storedRoot) switchOn(nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		testkit.Must(c.T, c.StartNode(c.Context(), n))
		c.connect(n)
	}
}

// convert restarts all nodes with their root on the shared disk.
func (c storedRoot) convert(server, next id.Node) {
	c.T.Helper()
	c.configure(server, next)
	c.blackout()
	c.switchOn(c.nodes...)
	c.rootFrom(server, c.nodes...)
	c.Script(server, "mkdir /srv/d")
}

// rootFrom waits until the users of nodes have the root from a server, which alone can write to the disk.
func (c storedRoot) rootFrom(server id.Node, nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		c.WaitConsoleOutput(n, "ls "+api.RootMark+" 2>/dev/null", api.RootMark)
		c.WaitMatch(n, "cat /proc/cluster/cfs; findmnt -no SOURCE /", fmt.Sprintf(`(?ms)^%d +true [^\n]* /$.*^cfs-root-`, server))
	}
	c.array.With(func(u *reservetest.Unit) {
		if u.Holder() != int(server) || u.Registered() != 1 {
			c.T.Errorf("node %d serves; %d holds the disk, and %d are registered", server, u.Holder(), u.Registered())
		}
	})
}

// TestRootTakeover: a cluster moves its root to a shared disk. Programs keep running when the root's original node
// loses power, and that node returns as a client.
func TestRootTakeover(t *testing.T) {
	t.Parallel()
	c := startStored(t, 3, withPython)
	const look = `cd /srv; stat -c '%n %a %u %h %b %y' file link; cat /var/log/own /etc/machine-id
python3 -c 'import os; print(os.getxattr("file", "user.a"))'`
	c.Script(2, "echo two >/var/log/own; sync /var/log/own")
	c.Script(1, `cd /srv; truncate -s 1T file; ln file link; chown 7 file; chmod 4750 file; echo one >/var/log/own
python3 -c 'import os; os.setxattr("file", "user.a", b"b")'; printf '%032d\n' 1 >/etc/machine-id; sync file`)
	before := c.Script(1, look) + c.Script(2, look)
	c.convert(1, 2)
	if now := c.Script(1, look) + c.Script(2, look); now != before {
		t.Errorf("the nodes had\n%s\nand the copy has\n%s", before, now)
	}
	if keys := c.Must(1, "sh", "-c", "ls -A /run/ssi/cfs/*.disk/var/lib/ssi"); keys != "" {
		t.Errorf("the copy has the state of a node: %s", keys)
	}

	// the daemon's own root
	c.Expect(nil, `localview sh -c 'nsenter -m -t $(pgrep -oxf "ssi node") findmnt -no FSTYPE /'`, "^overlay\n$")

	c.StartTally(2, 3)
	c.powerOff(1)
	c.rootFrom(2, 2, 3)
	c.Script(3, "ssi lock name sh -c 'echo meanwhile >/etc/motd'")
	c.switchOn(1)
	c.rootFrom(2, 1)
	c.WaitTallyProgress(2, 3)
	c.Expect(nil, "cat /etc/motd; ssi cfs move / 1", "^meanwhile\nNode 1 serves /.\n$")
	c.rootFrom(1, c.nodes...)
	c.WaitTallyProgress(2, 3)
	c.FinishTally(2, 3)
}

// TestCFSRootFaults: the root survives its server's daemon crashes, pause and clean shutdown, and a blackout after
// which the server stays off.
func TestCFSRootFaults(t *testing.T) {
	c := startStored(t, 3, withPython)
	c.convert(2, 3)
	c.StartTally(1)
	for _, role := range []string{"cfs", "node"} {
		c.KillDaemon(2, role)
		c.WaitTallyProgress(1)
	}
	testkit.Must(t, c.Pause(c.Context(), 2))
	c.rootFrom(3, 1, 3)
	testkit.Must(t, c.Resume(c.Context(), 2))
	c.rootFrom(3, 2)
	c.WaitSettled(3)
	c.Reboot(3)
	c.rootFrom(2, c.nodes...)
	if refused := c.ports[3].Refused(); refused > 0 {
		t.Errorf("the server was fenced while it ended: %d writes were refused", refused)
	}
	c.WaitTallyProgress(1)
	c.FinishTally(1)

	c.Script(1, "echo synced >/srv/last; sync /srv/last /srv")
	c.blackout()
	c.switchOn(1, 3)
	c.rootFrom(3, 1, 3)
	c.Expect(nil, "cat /srv/last; ssi snapshot - 2>/dev/null | tar -xO root/srv/last", "^synced\nsynced\n$")

	// Even without its [[storage]] table, the root's original node does not export its outdated root.
	c.switchOn(2)
	c.Must(2, "sed", "-i", `/^\[\[storage/,$d`, "/etc/ssi/ssi.toml")
	c.powerOff(2)
	c.switchOn(2)
	c.rootFrom(3, 2)
	c.WaitMatch(1, "ssi status", "own root is out of date")

	// If two nodes have different [[storage]] tables, only one applies.
	c.configure(1, 3)
	c.powerOff(1)
	c.switchOn(1)
	c.rootFrom(3, 1)
	c.WaitMatch(1, "ssi status", "differs from that of node 2 and is ignored")
}

// TestCFSRootOfLateNodes: a node that waits for the former root gets the new one. A node that uses the former root is
// asked to reboot.
func TestCFSRootOfLateNodes(t *testing.T) {
	testkit.Rotate(t)
	c := startStored(t, 3, "")
	c.configure(1, 2)
	c.StopDaemon(1, "cfs")
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.switchOn(3)
	c.WaitConsoleOutput(3, "cat /proc/self/mounts", "cfs-root ")
	testkit.Must(t, c.Crash(c.Context(), 1))
	c.switchOn(1)
	c.rootFrom(1, 1, 3)
	c.WaitMatch(1, "ssi status", "still have the previous root; restart this machine")
}

// TestCFSRootServices: a service without a placement runs on one node, and fails over with its data when the first
// node is lost.
func TestCFSRootServices(t *testing.T) {
	testkit.Rotate(t)
	c := startStored(t, 3, withPython, func(o *lab.Options) { o.Services = true })
	c.WaitSystemd(3)
	c.convert(1, 2)
	const crons = "for pid in $(pgrep -x cron); do cat /proc/$pid/where; done"
	c.WaitMatch(3, crons, `^\d\n$`)
	c.Script(1, `ssi service run --name note sh -c 'uname -n >>/srv/ran; sync /srv/ran; exec sleep infinity'
ssi service move note 1`)
	c.WaitMatch(3, "tail -n 1 /srv/ran", "^node1\n$")
	c.powerOff(1)
	c.WaitMatch(3, "tail -n 2 /srv/ran", "^node1\nnode[23]\n$")
	c.WaitMatch(3, crons, `^[23]\n$`)
	c.switchOn(1)
	c.rootFrom(2, 1)
	c.WaitSystemd(3)
	c.WaitMatch(1, crons, `^\d\n$`)
}

// TestCFSRootOfTwo: with a witness either of two nodes may die. Without, the root waits until the survivor is forced.
func TestCFSRootOfTwo(t *testing.T) {
	testkit.Rotate(t)
	for name, machines := range map[string]int{"force": 2, "witness": 3} {
		t.Run(name, func(t *testing.T) {
			c := startStored(t, machines, withPython)
			if c.nodes = harness.FirstNodes(2); name == "witness" {
				c.Must(3, "sed", "-i", "/^root = /d", "/etc/ssi/ssi.toml")
				c.BecomeWitness(3)
			}
			c.convert(1, 2)
			for _, dead := range c.nodes {
				other := 3 - dead
				c.Script(other, "rm -f /srv/d/* /run/enough")
				c.StartTally(other)
				if c.powerOff(dead); name == "force" {
					c.WaitStatus(other, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving && !s.Quorum })
					if bare(c.Cluster, other) != "" {
						t.Error("the root is taken over without a quorum")
					}
					c.Must(other, "cluster", "force", "--yes")
				}
				c.rootFrom(other, other)
				c.switchOn(dead)
				c.rootFrom(other, dead)
				c.WaitStatus(other, "two voters", func(s *api.ClusterStatus) bool { return harness.CountVoters(s) == 2 })
				c.WaitTallyProgress(other)
				c.FinishTally(other)
			}
		})
	}
}

// TestCFSRootRefusals: a disk that cannot hold the root is refused in one line and left unchanged. An interrupted copy
// is repeated.
func TestCFSRootRefusals(t *testing.T) {
	testkit.Rotate(t)
	c := startStored(t, 1, "")
	c.configure(1, 2)
	c.KillDaemon(1, "node")
	c.WaitConsoleOutput(1, "ssi status", "the root's [[storage]] table in ssi.toml takes effect at the next boot")
	refused := func(says string) {
		t.Helper()
		c.WaitConsoleOutput(1, "ssi status | grep 'the cluster has no root'", says)
		if p := c.ports[1]; p != nil && p.Written() > 0 {
			t.Fatalf("%s: the disk was written to", says)
		}
	}
	withImage := func(script string) {
		t.Helper()
		c.blackout()
		if out, err := exec.Command("sh", "-ec", "cd $1;"+script, c.image, t.TempDir()).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		c.switchOn(1)
	}
	c.blackout()
	testkit.Must(t, c.StartNode(c.Context(), 1))
	refused("/dev/disk1: no such file")
	withImage("mkfs.ext4 -qF $0")
	refused("/dev/disk1 is not blank (ext4)")
	withImage("mkfs.ext4 -qFL ssi-copying $0")
	refused("/dev/disk1 is not blank (ext4)")
	withImage("mkdir -p bin ." + api.NodesDir + "; cp /bin/sh bin; echo 1 theirs >." + api.NodesDir + "/cluster; mkfs.ext4 -qFL ssi-cluster -d . $0")
	refused(`the root belongs to another cluster, "theirs"`)

	const stranger, key = 9, 0x1234
	c.array.With(func(u *reservetest.Unit) {
		testkit.Must(t, u.Do(stranger, reserve.Command{Op: reserve.Register, Key: key}))
		testkit.Must(t, u.Do(stranger, reserve.Command{Op: reserve.Reserve, Key: key}))
	})
	withImage("wipefs -qa $0")
	refused("another machine has reserved the disk")
	c.Must(1, "blockdev", "--setro", "/dev/disk1")
	refused("is read-only")
	c.Must(1, "blockdev", "--setrw", "/dev/disk1")
	c.Must(1, "rm", "/dev/disk1"+reserve.HelperSuffix)
	refused("the disk has no persistent reservations")
	c.array.With(func(u *reservetest.Unit) {
		testkit.Must(t, u.Do(stranger, reserve.Command{Op: reserve.Register, Old: key}))
	})

	c.Must(1, "sh", "-c", `cp /etc/mke2fs.conf /root; sed -i 's/inode_ratio = .*/inode_ratio = 4194304/' /etc/mke2fs.conf`)
	withImage(":")
	c.WaitConsoleOutput(1, "ssi status | grep 'the cluster has no root'", "No space left on device")
	c.Must(1, "cp", "/root/mke2fs.conf", "/etc")
	withImage(":")
	c.Must(1, "setsid", "-f", "sh", "-c", "exec </dev/null >/dev/null 2>&1; while touch /usr; do sleep 0.05; done") // a change during the copy
	c.rootFrom(1, 1)
}
