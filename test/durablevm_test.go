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

// remoteFakeroot prints the owner that tar on node 2 sees under fakeroot, which identifies files by device and inode.
const remoteFakeroot = `#!/bin/sh -e
cd $1
fakeroot sh -ec 'touch f; chown 7:7 f; ssi onnode 2 tar cf f.tar f'
tar --numeric-owner -tvf f.tar | cut -d' ' -f2
`

// TestMachinesDurable checks what needs separate kernels: one st_dev, and sync for services.
func TestMachinesDurable(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	data := emptyDisk(t)
	m, disk := newSite(t, site{root: config.RootCFS, services: true, python: true, more: "fakeroot", direct: true, open: true,
		count: 2, voters: 1, files: map[string]string{"srv/tar": migratedTar, "srv/fakeroot": remoteFakeroot, "srv/store.py": storeMapped}})
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, data) })
	m.foundInCFS()
	m.until(m.first, seldom+"systemctl is-system-running", "running")
	m.run(m.first, "mkdir /srv/d && mount /dev/vdb /srv/d")
	m.until(m.first, seldom+"findmnt -no FSTYPE /srv/d", "fuse.cfs")
	second := m.directNode(2)
	second.Start()
	second.Say("msg=serving")
	m.until(m.first, seldom+"ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	second.Type("") // for a shell
	second.Say(`# $`)
	m.until(second, seldom+"systemctl is-system-running", "running")

	const service = "systemd-run --quiet --wait -p DefaultDependencies=no "
	m.run(second, service+"grep -q Seccomp:.0 /proc/self/status") // no call of a service is caught
	for _, call := range []string{"sync", "sync -f /srv/d", "pkill -9 -xf ssi.cfs; sync", "pkill -9 -xf ssi.cfs; sync -f /srv/d",
		"umount /srv/d", "systemctl stop srv-d.mount"} {
		m.run(second, service+`sh -ec 'echo "`+call+`" >/srv/d/file; `+call+"'")
		onDisk(t, data.Path, "file", call)
		m.until(second, "findmnt -no FSTYPE /srv/d", "fuse.cfs") // only its server unmounts it for good
	}
	m.run(second, "python3 /srv/store.py saved >/run/mapper & true")
	m.until(second, "cat /run/mapper", "stored")
	m.run(second, "sync -f /srv/d")
	onDisk(t, data.Path, "small", "saved")
	onDisk(t, data.Path, "large", "saved")
	m.run(second, "kill $!; wait")

	for _, dir := range []string{"/srv", "/srv/d"} {
		m.prints(m.first, "/srv/tar "+dir, "20 files")
		m.prints(m.first, "/srv/fakeroot "+dir, "7/7")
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
