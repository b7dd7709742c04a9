package storage_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

const (
	iscsiName = "/etc/iscsi/initiatorname.iscsi"
	// multipathMap is the map that multipathd makes of the SAN's disk.
	multipathMap = "/dev/mapper/3*"
	sanPackages  = vmtest.Services + ",udev,open-iscsi,multipath-tools,smartmontools,irqbalance,lvm2"
	sharedTable  = `storage = [{dir = "/srv/d", kind = "shared", servers = [1, 2]}]`
)

// sanSite is a cluster whose machines reach a disk with their own initiators.
type sanSite struct {
	*harness.Machines
	san    vmtest.SAN
	second *vmtest.Machine
	image  string
	began  time.Time
}

func (s *sanSite) step(what string) { s.T.Log(time.Since(s.began).Round(time.Second), what) }

// console returns a machine on whose console root has a shell in the shared root.
func (s *sanSite) console(n int) *vmtest.Machine {
	return map[int]*vmtest.Machine{1: s.First, 2: s.second}[n]
}

// on runs a script, which has no single quotes, on a node. It returns the last line that is no message of the node.
func (s *sanSite) on(n int, script string) (last string) {
	s.T.Helper()
	for line := range strings.Lines(s.Must(s.console(n), "sh -ec '"+script+"'")) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "[") {
			last = line
		}
	}
	return last
}

// waitOn repeats a command on a node until it prints text.
func (s *sanSite) waitOn(n int, command, text string) {
	s.T.Helper()
	s.WaitOutput(s.console(n), command, text)
}

// startSecond starts the second machine, and opens its shell once it has the shared root.
func (s *sanSite) startSecond() {
	s.T.Helper()
	s.second.Start()
	s.second.Say("msg=serving")
	s.waitOn(1, "sleep 5; ssi onnode 2 sh -c 'test -e "+api.RootMark+" && echo rooted'", "rooted")
	s.second.Type("")
	s.second.Say(`# $`)
	s.Must(s.second, "dmesg -n 1")
}

func (s *sanSite) initiator(n int) string {
	s.T.Helper()
	return s.on(n, "sed -n s/^InitiatorName=//p "+iscsiName)
}

// heldBy waits until the iSCSI target reports that only so many paths of one initiator can write.
func (s *sanSite) heldBy(name string, paths int) {
	s.T.Helper()
	for end := time.After(vmtest.Patience); ; {
		holder, registered := s.san.Reservation()
		if holder == name && slices.Equal(registered, slices.Repeat([]string{name}, paths)) {
			return
		}
		select {
		case <-end:
			status, _ := s.First.Run("ssi status")
			s.T.Fatalf("%q holds the disk and %q are registered; want %d paths of %q\n%s", holder, registered, paths, name, status)
		case <-time.After(time.Second):
		}
	}
}

// goesOn checks that the program that startCounting has started makes progress, and has seen no error.
func (s *sanSite) goesOn() {
	s.T.Helper()
	s.on(1, "cd /run; n=$(wc -l <first.synced); until [ $(wc -l <first.synced) -gt $((n+1)) -o -s counted ]; do sleep 1; done")
	if out, status := s.First.Run("grep . /run/counted"); status == 0 {
		s.T.Fatalf("the program has failed: %s", out)
	}
}

func (s *sanSite) startCounting() {
	s.T.Helper()
	behind(s.Machines, 1, "counted", "count first")
	grows(s.Machines, 1, "/run/first.synced")
}

// endCounting checks that the file has each number that was acknowledged.
func (s *sanSite) endCounting() {
	s.T.Helper()
	s.goesOn()
	s.Must(s.First, "touch /run/enough")
	s.WaitOutput(s.First, "cat /run/counted", "status 0")
	s.Must(s.First, "cmp /srv/d/first /run/first.synced")
}

// startTwo starts a cluster. Node 1 has the root and the only vote, and both nodes may serve
// /srv/d. Node 1 has the identity file kept before it becomes a node, and must keep it.
func startTwo(t *testing.T, site harness.Site, kept string) *sanSite {
	t.Helper()
	site.Root, site.Count, site.Voters = config.RootCFS, 3, 1
	site.Unencrypted, site.Direct = true, true
	site.Settings = sharedTable
	site.Files = map[string]string{"usr/local/bin/count": syncedCounting}
	s := &sanSite{image: harness.BlankImage(t, 128<<20), began: time.Now()}
	m, disk := harness.NewSite(t, site)
	s.Machines = m
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Memory = 1024 })
	sum := "cksum <" + kept
	before := m.LastLine(m.First, "dmesg -n 1; "+sum)
	m.InitClusterInCFS()
	s.second = m.DirectNode(2, func(s *vm.Spec) { s.Memory = 1024 })
	s.startSecond()
	if s.on(1, sum) != before {
		t.Errorf("node 1 has not kept %s", kept)
	}
	return s
}

// firstLogIn discovers the target, and makes its disk a multipath disk with one path on node 1.
func (s *sanSite) firstLogIn() {
	s.T.Helper()
	s.on(1, "iscsiadm -m discovery -t sendtargets -p "+vmtest.Portal1+"; iscsiadm -m node -p "+vmtest.Portal1+" --login")
	s.waitOn(1, "udevadm settle; multipath -a /dev/$(lsblk -Snro NAME,TRAN | sed -n \"s/ iscsi//p\") && multipath && echo added", "added")
	s.waitPaths(1, 1)
}

// logIn adds a path to a node, and waits until its map has that many.
func (s *sanSite) logIn(n int, portal string, paths int) {
	s.T.Helper()
	s.on(n, "iscsiadm -m node -p "+portal+" --login")
	s.waitPaths(n, paths)
}

func (s *sanSite) waitPaths(n, paths int) {
	s.T.Helper()
	s.waitOn(n, `echo $(dmsetup status --target multipath | grep -o ":[0-9]* A " | wc -l) paths`, fmt.Sprint(paths, " paths"))
}

// expectFenced checks that node 2 can write through neither of its paths, nor through the map.
func (s *sanSite) expectFenced() {
	s.T.Helper()
	s.waitPaths(2, 2)
	s.waitOn(2, "for d in $(lsblk -snrpo NAME "+multipathMap+"); do "+
		"dd if=/dev/zero of=$d bs=4K count=1 oflag=direct; done 2>&1 | tee -a /run/writes | grep -c exchange | sed s/$/conflicts/", "3conflicts")
	s.Must(s.second, "! grep '1+0 records out' /run/writes")
}

func (s *sanSite) moveToSecond() {
	s.T.Helper()
	s.WaitOutput(s.First, "ssi cfs move /srv/d 2", "Node 2 serves")
}

// TestMachinesISCSI: Debian's open-iscsi and multipath-tools run in the nodes, with their default settings. A program
// that syncs sees no error and loses nothing while paths come and go and servers are fenced.
func TestMachinesISCSI(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	s := startTwo(t, harness.Site{ExtraPackages: sanPackages}, iscsiName)
	s.san = s.ISCSI("ic", s.image)

	for n := 1; n <= 2; n++ { // systemd would take two emulated machines a quarter of an hour
		s.on(n, "mkdir -p /run/lock; modprobe -a dm-multipath iscsi_tcp; /lib/systemd/systemd-udevd --daemon; iscsid; multipathd")
	}

	s.step("both log in")
	first, second := s.initiator(1), s.initiator(2)
	if first == second {
		t.Fatalf("both nodes are %s", first)
	}
	s.firstLogIn()
	s.logIn(2, vmtest.Portal1, 1)
	s.logIn(2, vmtest.Portal2, 2)

	s.step("a volume that shares its disk")
	s.on(1, "vgcreate v "+multipathMap+"; lvcreate -n a -l 90%VG v; lvcreate -n b -l 100%FREE v; mkfs.ext4 -q /dev/v/a; "+
		"mkdir /srv/d; mount /dev/v/a /srv/d")
	s.WaitOutput(s.First, "ssi status", "with other volumes, but a reservation covers the whole disk")
	s.heldBy("", 0)
	s.Must(s.First, "umount /srv/d")
	s.waitOn(1, "vgremove -y v", `group "v" successfully`)

	s.step("a path is added")
	s.on(1, "pvremove "+multipathMap+"; mkfs.ext4 -qF "+multipathMap+"; mount "+multipathMap+" /srv/d")
	s.heldBy(first, 1)
	s.WaitOutput(s.First, "findmnt -no FSTYPE /srv/d", api.KindCFS)
	s.startCounting()
	s.logIn(1, vmtest.Portal2, 2)
	s.heldBy(first, 2)
	s.goesOn()

	s.step("the server is paused, and its successor has a failed path")
	s.moveToSecond()
	s.heldBy(second, 2)
	s.san.Cut(vmtest.Portal1, "10.55.0.1")
	s.waitPaths(1, 1)
	s.second.Pause()
	s.heldBy(first, 1)
	s.goesOn()
	s.second.Resume()
	s.expectFenced()

	s.step("the failed path returns")
	s.san.Mend(vmtest.Portal1, "10.55.0.1")
	s.heldBy(first, 2)
	s.goesOn()

	s.step("the server loses all paths, and queues its requests for ever")
	s.moveToSecond()
	s.on(2, `printf "overrides {\n no_path_retry queue\n}\n" >/etc/multipath.conf; multipathd reconfigure`)
	s.waitOn(2, "multipathd show maps raw format %Q", "on")
	s.heldBy(second, 2)
	s.san.Cut(vmtest.Portal1, "10.55.0.2")
	s.san.Cut(vmtest.Portal2, "10.55.0.2")
	s.heldBy(first, 2)
	s.goesOn()
	s.san.Mend(vmtest.Portal1, "10.55.0.2")
	s.san.Mend(vmtest.Portal2, "10.55.0.2")
	s.expectFenced()

	s.endCounting()
	s.Must(s.First, "umount /srv/d")
	s.heldBy("", 0)
	checkImage(t, s.image)
}
