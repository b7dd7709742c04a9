package storage_test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// migratedTar prints how many of 20 files tar --one-file-system archives in the directory $1 if it moves to node 2.
const migratedTar = `#!/bin/bash -e
cd $1
for i in $(seq 20); do mkdir -p tree/$i; head -c 200k /dev/zero >tree/$i/data; done
exec 3> >(until [ -e go ]; do sleep 0.2; done; cat >all.tar); reader=$!
tar --one-file-system -cf - tree >&3 3>&- </dev/null 2>/dev/null & tar=$!; exec 3>&-
until ls -l /proc/$tar/fd | grep -q /data; do sleep 0.2; done
ssi migrate 2 $tar; touch go; wait $tar $reader
echo $(tar tf all.tar | grep -c /data) files
`

// migratedFakeroot prints the owner that tar sees on node 2 under fakeroot, which identifies files by device and inode.
// It migrates explicitly: load levelling gives up on a migration after 2 s, which is too short for emulated machines.
const migratedFakeroot = `#!/bin/bash -e
cd $1
fakeroot sh -ec 'touch f; chown 7:7 f; ssi migrate 2 $$; uname -n >node; tar -cf f.tar f' </dev/null >/dev/null 2>&1
[ $(<node) != $HOSTNAME ]
tar --numeric-owner -tvf f.tar | cut -d' ' -f2
`

// TestMachinesDurable checks what needs separate kernels: one st_dev, and sync for services.
func TestMachinesDurable(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	data, other := harness.EmptyDisk(t), harness.EmptyDisk(t)
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Services: true, Python: true, ExtraPackages: "fakeroot", Direct: true, Unencrypted: true,
		Count: 2, Voters: 1, Files: map[string]string{"srv/tar": migratedTar, "srv/fakeroot": migratedFakeroot, "srv/store.py": storeMapped}})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, data, other) })
	m.InitClusterInCFS()
	m.WaitOutput(m.First, harness.SlowPoll+"systemctl is-system-running", "running")
	m.Must(m.First, "mkdir /srv/d && mount /dev/vdb /srv/d")
	m.WaitOutput(m.First, harness.SlowPoll+"findmnt -no FSTYPE /srv/d", "fuse.cfs")
	second := m.DirectNode(2)
	second.Start()
	second.Say("msg=serving")
	m.WaitOutput(m.First, harness.SlowPoll+"ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	// A console that opens while the machine is busy starting may get a shell without the shared root.
	m.WaitOutput(m.First, harness.SlowPoll+"ssi onnode 2 systemctl is-system-running", "running")
	second.Type("") // for a shell
	second.Say(`# $`)

	const service = "systemd-run --quiet --wait -p DefaultDependencies=no "
	m.Must(second, service+"grep -q Seccomp:.0 /proc/self/status") // no call of a service is caught
	for _, call := range []string{"sync", "sync -f /srv/d", "pkill -9 -xf ssi.cfs; sync", "pkill -9 -xf ssi.cfs; sync -f /srv/d",
		"umount /srv/d", "systemctl stop srv-d.mount"} {
		m.Must(second, service+`sh -ec 'echo "`+call+`" >/srv/d/file; `+call+"'")
		harness.ExpectOnDisk(t, data.Path, "file", call)
		m.WaitOutput(second, "findmnt -no FSTYPE /srv/d", "fuse.cfs") // only its server unmounts it for good
	}
	flushes := func(text string, on *vmtest.Machine, call string) {
		t.Helper()
		m.Must(second, "python3 /srv/store.py "+text+" >/run/mapper & true")
		m.WaitOutput(second, "cat /run/mapper", "stored "+text)
		m.Must(on, service+call)
		harness.ExpectOnDisk(t, data.Path, "small", text)
		harness.ExpectOnDisk(t, data.Path, "large", text)
		m.Must(second, "kill $!; wait")
	}
	flushes("one", second, "sync -f /srv/d")
	flushes("two", m.First, "sync -f /srv/d")
	flushes("three", m.First, "sync")
	flushes("four", m.First, "sh -c 'pkill -xf ssi.cfs; sync'")

	m.Must(m.First, "mkdir "+harness.CollidingMountPoint+" && mount /dev/vdc "+harness.CollidingMountPoint)
	m.WaitOutput(second, harness.SlowPoll+"findmnt -no FSTYPE "+harness.CollidingMountPoint, "fuse.cfs")
	for _, on := range []*vmtest.Machine{m.First, second} {
		m.ExpectLine(on, "echo $(stat -c %Ld /srv/d "+harness.CollidingMountPoint+")", "3101 3102")
	}
	m.Must(m.First, "umount "+harness.CollidingMountPoint)
	harness.ExpectUnmounted(t, other.Path)

	flushes("five", m.First, `python3 -c 'import ctypes; assert ctypes.CDLL(None).umount(b"/srv/d") == 0'`)
	m.WaitOutput(m.First, harness.SlowPoll+"ssi cfs status | grep -q /srv/d || echo released", "released")
	m.Must(m.First, "mount /dev/vdb /srv/d")
	m.WaitOutput(second, harness.SlowPoll+"findmnt -no FSTYPE /srv/d", "fuse.cfs")
	m.ExpectLine(second, "stat -c %Ld /srv/d", "3101")
	m.Must(m.First, "ssi doctor | grep '^ok *kernel *stacks'")

	for _, dir := range []string{"/srv", "/srv/d"} {
		m.ExpectLine(m.First, "/srv/tar "+dir, "20 files")
		m.ExpectLine(m.First, "/srv/fakeroot "+dir, "7/7")
	}

	// A private mount namespace keeps the old device number in use after an unmount.
	const pin = "mkfifo /run/pinned; unshare -m sh -c ': >/run/pinned; exec sleep 9999' & cat /run/pinned"
	for _, command := range []string{pin, "kill $!; wait"} {
		m.Must(m.First, "mount /dev/vdc "+harness.CollidingMountPoint)
		m.WaitOutput(second, harness.SlowPoll+"findmnt -no FSTYPE "+harness.CollidingMountPoint, "fuse.cfs")
		if m.Must(second, command); command != pin {
			m.Must(m.First, "sleep 999 & ssi migrate 2 $! 2>&1 | grep 'different st_dev' && kill $!")
		}
		m.Must(m.First, "umount "+harness.CollidingMountPoint)
	}

	const noWarning = "! dmesg | grep -A20 'cut here'"
	m.Must(second, noWarning)
	second.Type("echo last >/srv/d/file; ssi poweroff")
	second.Off()
	harness.ExpectOnDisk(t, data.Path, "file", "last")
	m.Must(m.First, "umount /srv/d")
	harness.ExpectUnmounted(t, data.Path)
	m.First.Type("kill -ABRT 1") // a crash of systemd ends the clients without notice
	m.LogIn(m.First)
	m.Must(m.First, "sync && "+noWarning)
	m.ExpectLine(m.First, "stat -c %Hd:%Ld /", "0:512")
}
