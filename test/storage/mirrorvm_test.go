package storage_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"ssi/cfs/drbd"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// mirrored is a cluster whose nodes 2 and 3 use the first machine's root and mirror /srv/d.
type mirrored struct {
	*harness.Machines
	servers map[int]*vmtest.Machine
	legs    map[int]string // images
	size    int64          // of each leg
	evicted []int          // nodes that were declared dead while they wrote
}

// syncedCounting appends numbers to the file $1, and notes in /run those that fsync has acknowledged.
const syncedCounting = `#!/bin/sh -e
i=0; : >/run/$1.synced
until [ -e /run/enough ]; do
	i=$((i+1)); echo $i | dd of=/srv/d/$1 oflag=append conv=notrunc,fsync status=none; echo $i >>/run/$1.synced; sleep 0.2
done
`

func withMirror(t *testing.T, s harness.Site, servers, device string) harness.Site {
	t.Helper()
	testkit.Program(t, drbd.Setup)
	s.Direct, s.Root, s.ExtraPackages = true, config.RootCFS, "drbd-utils"
	s.Prepare = func(root string) error {
		path := filepath.Join(root, config.Path)
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		table := fmt.Appendf(nil, `storage = [{dir = "/srv/d", kind = "mirror", servers = [%s], devices = [%q, %[2]q]}]`, servers, device)
		return os.WriteFile(path, append(table, text...), 0o644)
	}
	return s
}

// startMirrored returns when the mirror is in sync. Each server has a spare disk, too.
func startMirrored(t *testing.T, s harness.Site, size int64, profile string) mirrored {
	t.Helper()
	s.Count, s.Voters = 3, 3
	m := mirrored{harness.StartSite(t, withMirror(t, s, "2, 3", "/dev/vda")), map[int]*vmtest.Machine{}, map[int]string{}, size, nil}
	m.Must(m.First, "ssi cluster init --name vm --node 1 --profile "+profile)
	m.WaitOutput(m.First, "test -e "+api.RootMark+" && echo rooted", "rooted")
	m.First.Type("exit") // this login is older than the cluster
	m.LogIn(m.First)
	for n := 2; n <= 3; n++ {
		m.legs[n] = harness.BlankImage(t, size)
		m.servers[n] = m.DirectNode(n, func(s *vm.Spec) { s.Disks = []vm.Disk{{Path: m.legs[n]}, {Path: harness.BlankImage(t, size)}} })
		m.servers[n].Start()
	}
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.WaitOutput(m.First, "ssi onnode 3 "+harness.RootTypeCommand, "fuse.cfs")
	m.WaitOutput(m.First, "ssi mounts", "in sync")
	return m
}

// inTunnel returns a node's address in the tunnel.
func inTunnel(m *harness.Machines, n int) string {
	m.T.Helper()
	return regexp.MustCompile(`fd[0-9a-f:]+`).FindString(onNode(m, n, "ip -o addr show ssi-wg"))
}

// onNode runs a script, which must not contain single quotes, on node n.
func onNode(m *harness.Machines, n int, script string) string {
	m.T.Helper()
	return m.Must(m.First, fmt.Sprintf("ssi onnode %d sh -ec '%s'", n, script))
}

func formatMirror(m *harness.Machines, n int) {
	m.T.Helper()
	m.WaitOutput(m.First, fmt.Sprintf("ssi onnode %d cat /proc/drbd", n), "ro:Primary")
	onNode(m, n, "mkfs.ext4 -q /dev/drbd100; mkdir /srv/d; mount /dev/drbd100 /srv/d")
}

// mirrorIs waits until server serves the mirror and `ssi mounts` reports the given state of its legs.
func mirrorIs(m *harness.Machines, server int, legs string) {
	m.T.Helper()
	m.WaitOutput(m.First, "ssi mounts", fmt.Sprintf("node %d, then", server))
	m.WaitOutput(m.First, "ssi mounts | tr -s ' '", fmt.Sprintf("drbd100 node %d %s", server, legs))
}

// whole waits until the mirror can survive the loss of either server.
func (m mirrored) whole(server int) {
	m.T.Helper()
	mirrorIs(m.Machines, server, "in sync")
	m.WaitOutput(m.First, "ssi onall findmnt -no FSTYPE /srv/d | grep -c fuse.cfs | sed s/$/times/", "3times")
	waitHealthy(m.Machines, m.evicted...)
}

// waitHealthy waits until nothing is wrong, except that the given nodes may have lost writes.
func waitHealthy(m *harness.Machines, lossy ...int) {
	m.T.Helper()
	var dismiss []byte
	for _, n := range lossy {
		dismiss = fmt.Appendf(dismiss, "ssi clreg del /cfs-lost/%d; ", n)
	}
	m.WaitOutput(m.First, string(dismiss)+"ssi status", "Nothing is wrong")
}

// behind starts a program in the background on a node. Its output and exit status go to a file in /run.
func behind(m *harness.Machines, n int, name, command string) {
	m.T.Helper()
	onNode(m, n, `setsid -f sh -c "`+command+`; echo status \$?" </dev/null >/run/`+name+" 2>&1")
}

// grows waits until a file of a node has two more lines.
func grows(m *harness.Machines, n int, file string) {
	m.T.Helper()
	onNode(m, n, fmt.Sprintf("touch %s; n=$(wc -l <%[1]s); until [ $(wc -l <%[1]s) -gt $((n+1)) ]; do sleep 0.3; done", file))
}

// checkLegs unmounts the mirror, and checks that both disks hold the same consistent file system.
func (m mirrored) checkLegs(server int) {
	m.T.Helper()
	m.whole(server)
	onNode(m.Machines, server, "umount /srv/d")
	checkImage(m.T, m.legs[2])
	checkImage(m.T, m.legs[3])
	const metadata = 2 << 20
	if out, err := exec.Command("cmp", "-n", strconv.FormatInt(m.size-metadata, 10), m.legs[2], m.legs[3]).CombinedOutput(); err != nil {
		m.T.Errorf("the legs differ: %s", out)
	}
}

// TestMachinesMirror: a program that syncs sees no error and loses nothing, whatever happens to one server of a mirror.
func TestMachinesMirror(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := startMirrored(t, harness.Site{Files: map[string]string{"usr/local/bin/count": syncedCounting}}, 32<<20, "wan")
	formatMirror(m.Machines, 2)
	m.whole(2)
	behind(m.Machines, 1, "counted", "count first")
	goesOn := func(after string) {
		t.Helper()
		grows(m.Machines, 1, "/run/first.synced")
		t.Log("it goes on after", after)
	}

	m.WaitOutput(m.First, "ip route get "+inTunnel(m.Machines, 2)+" ipproto 6 dport 288 uid 1000", "Permission denied")
	m.ExpectLine(m.First, "ssi cfs move /srv/d 3", "Node 3 serves /srv/d.")
	goesOn("a move")
	onNode(m.Machines, 3, "! dmesg | grep -q SyncSource") // no resync was needed

	behind(m.Machines, 3, "counted", "count own")
	grows(m.Machines, 3, "/run/own.synced")
	m.servers[3].Pause()
	mirrorIs(m.Machines, 2, "node 3 is outdated")
	goesOn("a server has stood still")
	m.servers[3].Resume()
	m.evicted = []int{3}
	m.whole(2)
	onNode(m.Machines, 3, "touch /run/enough; cmp -n $(wc -c </run/own.synced) /srv/d/own /run/own.synced")
	goesOn("it has woken up")

	m.servers[3].Cut()
	mirrorIs(m.Machines, 2, "node 3 is outdated")
	goesOn("a power cut of the secondary")
	m.servers[3].Start()

	m.Must(m.First, "touch /run/enough")
	m.WaitOutput(m.First, "cat /run/counted", "status 0")
	m.Must(m.First, "ssi onnode 2 cat /srv/d/first | cmp - /run/first.synced")
	m.checkLegs(2)
}

// TestMachinesMirrorRefusals: an unsuitable disk is refused in one line and left unchanged. Each machine's leg is a
// loop device, whose backing file the test changes.
func TestMachinesMirrorRefusals(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := harness.StartSite(t, withMirror(t, harness.Site{Count: 2, Voters: 1, Unencrypted: true}, "1, 2", "/dev/leg"))
	m.InitClusterInCFS()
	m.DirectNode(2).Start()
	plug := func(n int, file, prepare string) {
		t.Helper()
		onNode(m, n, "modprobe loop; f=/dev/"+file+"; [ -e $f ] || truncate -s 16M $f; d=$(losetup -f --show $f); "+
			prepare+"; cksum <$f >/run/sum; ln -sf $d /dev/leg")
	}
	refused := func(n int, file, prepare, line string) {
		t.Helper()
		plug(n, file, prepare)
		m.WaitOutput(m.First, "ssi status", line)
		onNode(m, n, "cksum </dev/"+file+" | cmp - /run/sum")
		t.Log(regexp.MustCompile(".*" + line + ".*").FindString(m.Must(m.First, "ssi status || :")))
	}
	breaks := func(n int, file string) {
		t.Helper()
		onNode(m, n, "d=$(readlink /dev/leg); rm /dev/leg; truncate -s 0 /dev/"+file+"; losetup -c $d")
	}
	const meta, setup = drbd.Meta + " --force 9 v08 $d internal ", "drbdsetup "

	m.WaitOutput(m.First, "ssi status", "leg: no such file or directory")
	refused(1, "a", "mkswap -q $d", "leg is not blank")
	m.Must(m.First, "wipefs -a /dev/leg")
	formatMirror(m, 1)
	m.WaitOutput(m.First, "ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	onNode(m, 2, "echo one >/srv/d/file; sync /srv/d/file")
	m.WaitOutput(m.First, "ssi cfs move --force /srv/d 2", "the node's leg is not in sync")

	refused(2, "small", "truncate -s 12M $f; losetup -c $d", "leg is too small")
	refused(2, "locked", "blockdev --setro $d", "leg is read-only")
	refused(2, "foreign", meta+"create-md; "+meta+"write-dev-uuid 00000000000000AB", "leg is a leg of another mirror")
	plug(2, "b", ":")
	mirrorIs(m, 1, "in sync")
	onNode(m, 2, "cp /dev/b /dev/replaced")

	m.Must(m.First, `pkill -9 -xf "ssi node"`)
	m.First.Say("msg=serving")
	m.WaitOutput(m.First, "ssi status", "Nothing is wrong")
	m.ExpectLine(m.First, "dmesg | grep -c 'Began resync'", "1") // no further resync was needed

	// Somebody promotes the secondary by hand.
	onNode(m, 2, "rm /dev/leg; "+setup+"down ssi100")
	mirrorIs(m, 1, "the disk of node 2 cannot be used")
	refused(2, "b", meta+"apply-al; s="+setup+"; $s new-resource r; $s new-minor r 9 0; $s attach 9 $d $d internal; "+
		"$s primary 9 --force; until $s down r; do sleep 0.1; done", "split brain") // the new device is probed, as by udev
	onNode(m, 2, "wipefs -a /dev/leg")
	mirrorIs(m, 1, "in sync")

	// The disk of the primary fails, and is replaced.
	onNode(m, 2, "cp /dev/b /dev/stale")
	breaks(1, "a")
	m.Must(m.First, "echo two >>/srv/d/file && sync /srv/d/file")
	mirrorIs(m, 2, "the disk of node 1 cannot be used")
	m.ExpectLine(m.First, "xargs </srv/d/file", "one two")

	// The last good disk also fails, leaving only stale copies.
	breaks(2, "b")
	behind(m, 1, "waiting", "touch /srv/d/late; sync /srv/d/late")
	refused(2, "replaced", ":", "or a replaced leg")
	refused(2, "stale", ":", "leg is stale")
	m.ExpectLine(m.First, "ssi cfs move --force /srv/d 2", "Node 2 serves /srv/d.")
	m.WaitOutput(m.First, "cat /run/waiting", "status")
	m.ExpectLine(m.First, "xargs </srv/d/file", "one")
	plug(1, "c", ":")
	mirrorIs(m, 2, "in sync")
	m.ExpectLine(m.First, "ssi cfs move /srv/d 1", "Node 1 serves /srv/d.")
	waitHealthy(m, 1, 2) // the stale leg lacked writes
}
