package test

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
)

// mirrored is machines of which nodes 2 and 3 live in the root of the first, and have a mirror for /srv/d.
type mirrored struct {
	*machines
	servers map[int]*vmtest.Machine
	legs    map[int]string // images
	size    int64          // of each
}

// syncedCounting appends numbers to the file $1, and notes in /run those that fsync has acknowledged.
const syncedCounting = `#!/bin/sh -e
i=0; : >/run/$1.synced
until [ -e /run/enough ]; do
	i=$((i+1)); echo $i | dd of=/srv/d/$1 oflag=append conv=notrunc,fsync status=none; echo $i >>/run/$1.synced; sleep 0.2
done
`

func withMirror(t *testing.T, s site, servers, device string) site {
	t.Helper()
	testkit.Program(t, drbd.Setup)
	s.direct, s.root, s.more = true, config.RootCFS, "drbd-utils"
	s.prepare = func(root string) error {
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

func blankImage(t *testing.T, size int64) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "leg.img")
	testkit.Must(t, os.WriteFile(path, nil, 0o600))
	testkit.Must(t, os.Truncate(path, size))
	return path
}

// startMirrored returns when the mirror is in sync. Each server has a spare disk, too.
func startMirrored(t *testing.T, s site, size int64, profile string) mirrored {
	t.Helper()
	s.count, s.voters = 3, 3
	m := mirrored{newMachinesOf(t, withMirror(t, s, "2, 3", "/dev/vda")), map[int]*vmtest.Machine{}, map[int]string{}, size}
	m.run(m.first, "ssi cluster init --name vm --node 1 --profile "+profile)
	m.until(m.first, "test -e "+api.RootMark+" && echo rooted", "rooted")
	m.first.Type("exit") // this login is older than the cluster
	m.logIn(m.first)
	for n := 2; n <= 3; n++ {
		m.legs[n] = blankImage(t, size)
		m.servers[n] = m.directNode(n, func(s *vm.Spec) { s.Disks = []vm.Disk{{Path: m.legs[n]}, {Path: blankImage(t, size)}} })
		m.servers[n].Start()
	}
	m.until(m.first, "ssi onnode 2 "+rootKind, "fuse.cfs")
	m.until(m.first, "ssi onnode 3 "+rootKind, "fuse.cfs")
	m.until(m.first, "ssi mounts", "in sync")
	return m
}

// inTunnel is the address of a node there.
func (m *machines) inTunnel(n int) string {
	m.t.Helper()
	return regexp.MustCompile(`fd[0-9a-f:]+`).FindString(m.onNode(n, "ip -o addr show ssi-wg"))
}

// onNode runs a script without single quotes there.
func (m *machines) onNode(n int, script string) string {
	m.t.Helper()
	return m.run(m.first, fmt.Sprintf("ssi onnode %d sh -ec '%s'", n, script))
}

func (m *machines) formatMirror(n int) {
	m.t.Helper()
	m.until(m.first, fmt.Sprintf("ssi onnode %d cat /proc/drbd", n), "ro:Primary")
	m.onNode(n, "mkfs.ext4 -q /dev/drbd100; mkdir /srv/d; mount /dev/drbd100 /srv/d")
}

// mirrorIs waits until a node serves the mirror, and `ssi mounts` says this of its legs.
func (m *machines) mirrorIs(server int, legs string) {
	m.t.Helper()
	m.until(m.first, "ssi mounts", fmt.Sprintf("node %d, then", server))
	m.until(m.first, "ssi mounts | tr -s ' '", fmt.Sprintf("drbd100 node %d %s", server, legs))
}

// whole waits until either server may die.
func (m mirrored) whole(server int) {
	m.t.Helper()
	m.mirrorIs(server, "in sync")
	m.until(m.first, "ssi onall findmnt -no FSTYPE /srv/d | grep -c fuse.cfs | sed s/$/times/", "3times")
	m.until(m.first, "ssi status", "Nothing is wrong")
}

// behind starts a program on a node. What it says and its status get into a file of /run.
func (m *machines) behind(n int, name, command string) {
	m.t.Helper()
	m.onNode(n, `setsid -f sh -c "`+command+`; echo status \$?" </dev/null >/run/`+name+" 2>&1")
}

// grows waits until a file of a node has two more lines.
func (m *machines) grows(n int, file string) {
	m.t.Helper()
	m.onNode(n, fmt.Sprintf("touch %s; n=$(wc -l <%[1]s); until [ $(wc -l <%[1]s) -gt $((n+1)) ]; do sleep 0.3; done", file))
}

// checkLegs unmounts the mirror: both disks have the same, which is a sound file system.
func (m mirrored) checkLegs(server int) {
	m.t.Helper()
	m.whole(server)
	m.onNode(server, "umount /srv/d")
	checkImage(m.t, m.legs[2])
	checkImage(m.t, m.legs[3])
	const metadata = 2 << 20
	if out, err := exec.Command("cmp", "-n", strconv.FormatInt(m.size-metadata, 10), m.legs[2], m.legs[3]).CombinedOutput(); err != nil {
		m.t.Errorf("the legs differ: %s", out)
	}
}

// TestMachinesMirror: a program that syncs sees no error and loses nothing, whatever happens to one server of a mirror.
func TestMachinesMirror(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := startMirrored(t, site{files: map[string]string{"usr/local/bin/count": syncedCounting}}, 32<<20, "wan")
	m.formatMirror(2)
	m.whole(2)
	m.behind(1, "counted", "count first")
	goesOn := func(after string) {
		t.Helper()
		m.grows(1, "/run/first.synced")
		t.Log("it goes on after", after)
	}

	m.until(m.first, "ip route get "+m.inTunnel(2)+" ipproto 6 dport 288 uid 1000", "Permission denied")
	m.prints(m.first, "ssi cfs move /srv/d 3", "Node 3 serves /srv/d.")
	goesOn("a move")
	m.onNode(3, "! dmesg | grep -q SyncSource") // the legs have stayed together

	m.behind(3, "counted", "count own")
	m.grows(3, "/run/own.synced")
	m.servers[3].Pause()
	m.mirrorIs(2, "node 3 is outdated")
	goesOn("a server has stood still")
	m.servers[3].Resume()
	m.whole(2)
	m.onNode(3, "touch /run/enough; cmp -n $(wc -c </run/own.synced) /srv/d/own /run/own.synced")
	goesOn("it has woken up")

	m.servers[3].Cut()
	m.mirrorIs(2, "node 3 is outdated")
	goesOn("a power cut of the secondary")
	m.servers[3].Start()

	m.run(m.first, "touch /run/enough")
	m.until(m.first, "cat /run/counted", "status 0")
	m.run(m.first, "ssi onnode 2 cat /srv/d/first | cmp - /run/first.synced")
	m.checkLegs(2)
}

// TestMachinesMirrorRefusals: a disk that is not right costs one line, and no byte of it. Each machine has a loop device
// as its leg, of which the test changes the file.
func TestMachinesMirrorRefusals(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := newMachinesOf(t, withMirror(t, site{count: 2, voters: 1, open: true}, "1, 2", "/dev/leg"))
	m.foundInCFS()
	m.directNode(2).Start()
	plug := func(n int, file, prepare string) {
		t.Helper()
		m.onNode(n, "modprobe loop; f=/dev/"+file+"; [ -e $f ] || truncate -s 16M $f; d=$(losetup -f --show $f); "+
			prepare+"; cksum <$f >/run/sum; ln -sf $d /dev/leg")
	}
	refused := func(n int, file, prepare, line string) {
		t.Helper()
		plug(n, file, prepare)
		m.until(m.first, "ssi status", line)
		m.onNode(n, "cksum </dev/"+file+" | cmp - /run/sum")
		t.Log(regexp.MustCompile(".*" + line + ".*").FindString(m.run(m.first, "ssi status || :")))
	}
	breaks := func(n int, file string) {
		t.Helper()
		m.onNode(n, "d=$(readlink /dev/leg); rm /dev/leg; truncate -s 0 /dev/"+file+"; losetup -c $d")
	}
	const meta, setup = drbd.Meta + " --force 9 v08 $d internal ", "drbdsetup "

	m.until(m.first, "ssi status", "leg: no such file or directory")
	refused(1, "a", "mkswap -q $d", "leg is not blank")
	m.run(m.first, "wipefs -a /dev/leg")
	m.formatMirror(1)
	m.until(m.first, "ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	m.onNode(2, "echo one >/srv/d/file; sync /srv/d/file")
	m.until(m.first, "ssi cfs move --force /srv/d 2", "its leg is not in sync")

	refused(2, "small", "truncate -s 12M $f; losetup -c $d", "leg is too small")
	refused(2, "locked", "blockdev --setro $d", "leg is read-only")
	refused(2, "foreign", meta+"create-md; "+meta+"write-dev-uuid 00000000000000AB", "leg is a leg of another mirror")
	plug(2, "b", ":")
	m.mirrorIs(1, "in sync")
	m.onNode(2, "cp /dev/b /dev/replaced")

	m.run(m.first, `pkill -9 -xf "ssi node"`)
	m.first.Say("msg=serving")
	m.until(m.first, "ssi status", "Nothing is wrong")
	m.prints(m.first, "dmesg | grep -c 'Began resync'", "1") // the legs have stayed together

	// Somebody promotes the secondary by hand.
	m.onNode(2, "rm /dev/leg; "+setup+"down ssi100")
	m.mirrorIs(1, "the disk of node 2 cannot be used")
	refused(2, "b", meta+"apply-al; s="+setup+"; $s new-resource r; $s new-minor r 9 0; $s attach 9 $d $d internal; "+
		"$s primary 9 --force; $s down r", "split brain")
	m.onNode(2, "wipefs -a /dev/leg")
	m.mirrorIs(1, "in sync")

	// The disk of the primary fails, and is replaced.
	m.onNode(2, "cp /dev/b /dev/stale")
	breaks(1, "a")
	m.run(m.first, "echo two >>/srv/d/file && sync /srv/d/file")
	m.mirrorIs(2, "the disk of node 1 cannot be used")
	m.prints(m.first, "xargs </srv/d/file", "one two")

	// The last good one fails, too, and there are only old copies.
	breaks(2, "b")
	m.behind(1, "waiting", "touch /srv/d/late; sync /srv/d/late")
	refused(2, "replaced", ":", "one that was replaced")
	refused(2, "stale", ":", "leg is stale")
	m.prints(m.first, "ssi cfs move --force /srv/d 2", "Node 2 serves /srv/d.")
	m.until(m.first, "cat /run/waiting", "status")
	m.prints(m.first, "xargs </srv/d/file", "one")
	plug(1, "c", ":")
	m.mirrorIs(2, "in sync")
	m.prints(m.first, "ssi cfs move /srv/d 1", "Node 1 serves /srv/d.")
	m.until(m.first, "ssi status", "Nothing is wrong")
}
