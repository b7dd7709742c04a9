package test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// sameHash is a mount point whose default device number on node 1 is that of /srv/d.
const sameHash = "/srv/3034"

// foundWithLeftovers founds the cluster while processes of two earlier logins still run beneath CFS.
func (m *machines) foundWithLeftovers() {
	m.t.Helper()
	for _, left := range []string{"idle 3>/dev/null", "writer 3>/srv/log"} {
		m.run(m.first, `setsid -w sh -c 'sleep infinity & echo $! >/run/$0' `+left+" </dev/null >/dev/null 2>&1")
		m.first.Type("exit")
		m.logIn(m.first)
	}
	m.foundInCFS()
	m.until(m.first, "nsenter -m -t $(cat /run/idle) touch /srv/left", "Read-only file system")
	m.until(m.first, seldom+"ssi status", `bypasses CFS and has "/srv/log" open for writing`)
	m.run(m.first, "kill $(cat /run/idle /run/writer)")
	m.until(m.first, seldom+"ssi status | grep -q bypasses || echo cleared", "cleared")
}

// TestMachineServesDisks checks the first node alone: processes beneath CFS, device numbers, and calls of services.
func TestMachineServesDisks(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	data, other := emptyDisk(t), emptyDisk(t)
	m, disk := newSite(t, site{root: config.RootCFS, services: true, python: true, more: "fakeroot", direct: true, open: true,
		count: 1, voters: 1})
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, data, other) })
	m.foundWithLeftovers()
	m.until(m.first, seldom+"systemctl is-system-running", "running")
	for _, disk := range [][2]string{{"/dev/vdb", "/srv/d"}, {"/dev/vdc", sameHash}} {
		m.run(m.first, "mount --mkdir "+disk[0]+" "+disk[1])
		m.until(m.first, "findmnt -no FSTYPE "+disk[1], "fuse.cfs")
	}
	m.prints(m.first, "echo $(stat -c %Ld /srv/d "+sameHash+")", "3101 3102")
	m.run(m.first, "umount "+sameHash)
	unmountedNow(t, other.Path)
	for _, call := range []string{"sync()", "syncfs(os.open(d, 0))", "umount(d)"} {
		m.run(m.first, `systemd-run --quiet --wait -p DefaultDependencies=no python3 -Sc 'import ctypes, os; d = b"/srv/d"; `+
			`open(d + b"/file", "wb", 0).write(b"`+call+`"); os._exit(ctypes.CDLL(None).`+call+`)'`)
		onDisk(t, data.Path, "file", call)
	}
	m.until(m.first, "ssi cfs status | grep -q /srv/d || echo released", "released")
	m.run(m.first, "mount /dev/vdb /srv/d")
	m.until(m.first, "losetup", "cfs-sync") // a guard must not delay the shutdown
	m.run(m.first, "ssi doctor | grep '^ok *kernel *stacks'")
	m.first.Type("echo last >/srv/d/file; ssi poweroff")
	m.first.Off()
	onDisk(t, data.Path, "file", "last")
}
