package test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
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
	data, other := emptyDisk(t), emptyDisk(t)
	m, disk := newSite(t, site{root: config.RootCFS, services: true, python: true, more: "fakeroot", direct: true, open: true,
		count: 2, voters: 1, files: map[string]string{"srv/tar": migratedTar, "srv/fakeroot": migratedFakeroot, "srv/store.py": storeMapped}})
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, data, other) })
	m.foundInCFS()
	m.until(m.first, seldom+"systemctl is-system-running", "running")
	m.run(m.first, "mkdir /srv/d && mount /dev/vdb /srv/d")
	m.until(m.first, seldom+"findmnt -no FSTYPE /srv/d", "fuse.cfs")
	second := m.directNode(2)
	second.Start()
	second.Say("msg=serving")
	m.until(m.first, seldom+"ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	// A console that opens while the machine is busy starting may get a shell without the shared root.
	m.until(m.first, seldom+"ssi onnode 2 systemctl is-system-running", "running")
	second.Type("") // for a shell
	second.Say(`# $`)

	const service = "systemd-run --quiet --wait -p DefaultDependencies=no "
	m.run(second, service+"grep -q Seccomp:.0 /proc/self/status") // no call of a service is caught
	for _, call := range []string{"sync", "sync -f /srv/d", "pkill -9 -xf ssi.cfs; sync", "pkill -9 -xf ssi.cfs; sync -f /srv/d",
		"umount /srv/d", "systemctl stop srv-d.mount"} {
		m.run(second, service+`sh -ec 'echo "`+call+`" >/srv/d/file; `+call+"'")
		onDisk(t, data.Path, "file", call)
		m.until(second, "findmnt -no FSTYPE /srv/d", "fuse.cfs") // only its server unmounts it for good
	}
	flushes := func(text string, on *vmtest.Machine, call string) {
		t.Helper()
		m.run(second, "python3 /srv/store.py "+text+" >/run/mapper & true")
		m.until(second, "cat /run/mapper", "stored "+text)
		m.run(on, service+call)
		onDisk(t, data.Path, "small", text)
		onDisk(t, data.Path, "large", text)
		m.run(second, "kill $!; wait")
	}
	flushes("one", second, "sync -f /srv/d")
	flushes("two", m.first, "sync -f /srv/d")
	flushes("three", m.first, "sync")
	flushes("four", m.first, "sh -c 'pkill -xf ssi.cfs; sync'")

	m.run(m.first, "mkdir "+sameHash+" && mount /dev/vdc "+sameHash)
	m.until(second, seldom+"findmnt -no FSTYPE "+sameHash, "fuse.cfs")
	for _, on := range []*vmtest.Machine{m.first, second} {
		m.prints(on, "echo $(stat -c %Ld /srv/d "+sameHash+")", "3101 3102")
	}
	m.run(m.first, "umount "+sameHash)
	unmountedNow(t, other.Path)

	flushes("five", m.first, `python3 -c 'import ctypes; assert ctypes.CDLL(None).umount(b"/srv/d") == 0'`)
	m.until(m.first, seldom+"ssi cfs status | grep -q /srv/d || echo released", "released")
	m.run(m.first, "mount /dev/vdb /srv/d")
	m.until(second, seldom+"findmnt -no FSTYPE /srv/d", "fuse.cfs")
	m.prints(second, "stat -c %Ld /srv/d", "3101")
	m.run(m.first, "ssi doctor | grep '^ok *kernel *stacks'")

	for _, dir := range []string{"/srv", "/srv/d"} {
		m.prints(m.first, "/srv/tar "+dir, "20 files")
		m.prints(m.first, "/srv/fakeroot "+dir, "7/7")
	}

	// A private mount namespace keeps the old device number in use after an unmount.
	const pin = "mkfifo /run/pinned; unshare -m sh -c ': >/run/pinned; exec sleep 9999' & cat /run/pinned"
	for _, command := range []string{pin, "kill $!; wait"} {
		m.run(m.first, "mount /dev/vdc "+sameHash)
		m.until(second, seldom+"findmnt -no FSTYPE "+sameHash, "fuse.cfs")
		if m.run(second, command); command != pin {
			m.run(m.first, "sleep 999 & ssi migrate 2 $! 2>&1 | grep 'different st_dev' && kill $!")
		}
		m.run(m.first, "umount "+sameHash)
	}

	const noWarning = "! dmesg | grep -A20 'cut here'"
	m.run(second, noWarning)
	second.Type("echo last >/srv/d/file; ssi poweroff")
	second.Off()
	onDisk(t, data.Path, "file", "last")
	m.run(m.first, "umount /srv/d")
	unmountedNow(t, data.Path)
	m.first.Type("kill -ABRT 1") // a crash of systemd ends the clients without notice
	m.logIn(m.first)
	m.run(m.first, "sync && "+noWarning)
	m.prints(m.first, "stat -c %Hd:%Ld /", "0:512")
}
