package boot_test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// foundWithLeftovers founds the cluster while processes of two earlier logins still run beneath CFS.
func foundWithLeftovers(m *harness.Machines) {
	m.T.Helper()
	for _, left := range []string{"idle 3>/dev/null", "writer 3>/srv/log"} {
		m.Must(m.First, `setsid -w sh -c 'sleep infinity & echo $! >/run/$0' `+left+" </dev/null >/dev/null 2>&1")
		m.First.Type("exit")
		m.LogIn(m.First)
	}
	m.InitClusterInCFS()
	m.WaitOutput(m.First, "nsenter -m -t $(cat /run/idle) touch /srv/left", "Read-only file system")
	m.WaitOutput(m.First, harness.SlowPoll+"ssi status", `bypasses CFS and has "/srv/log" open for writing`)
	m.Must(m.First, "kill $(cat /run/idle /run/writer)")
	m.WaitOutput(m.First, harness.SlowPoll+"ssi status | grep -q bypasses || echo cleared", "cleared")
}

// TestMachineServesDisks checks the first node alone: processes beneath CFS, device numbers, and calls of services.
func TestMachineServesDisks(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	data, other, atBoot := harness.EmptyDisk(t), harness.EmptyDisk(t), harness.EmptyDisk(t)
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Services: true, Python: true, ExtraPackages: "fakeroot", Direct: true, Unencrypted: true,
		Count: 1, Voters: 1, Files: map[string]string{
			"etc/fstab": "LABEL=ssi-root / ext4 defaults 0 1\n/dev/vdd /mnt ext4 defaults 0 0\n"}})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, data, other, atBoot) })
	foundWithLeftovers(m)
	m.WaitOutput(m.First, harness.SlowPoll+"systemctl is-system-running", "running")
	shared := func(dir string) {
		m.WaitOutput(m.First, "ssi mounts | grep -q "+dir+" && findmnt -no FSTYPE "+dir, "fuse.cfs")
	}
	released := func() {
		m.WaitOutput(m.First, "ssi cfs status >/run/status && ! grep -q /srv/d /run/status && echo released",
			"released")
	}
	m.Must(m.First, "mount --mkdir /dev/vdb /srv/d")
	shared("/srv/d")
	m.Must(m.First, "mount --mkdir /dev/vdc "+harness.CollidingMountPoint)
	shared(harness.CollidingMountPoint)
	m.ExpectLine(m.First, "echo $(stat -c %Ld /srv/d "+harness.CollidingMountPoint+")", "3101 3102")
	m.Must(m.First, "umount "+harness.CollidingMountPoint)
	harness.ExpectUnmounted(t, other.Path)
	// The caller checks that the disk was written, because a periodic checkpoint may precede ExpectOnDisk.
	stores := func(first, call string) {
		m.Must(m.First, `systemd-run --quiet --wait -p DefaultDependencies=no python3 -Sc 'import ctypes, os; d = b"/srv/d"; `+
			`assert os.system("`+first+`") == 0; libc = ctypes.CDLL(None); `+
			`writes = lambda: open("/sys/block/vdb/stat").read().split()[4]; before = writes(); `+
			`open(d + b"/file", "wb", 0).write(b"`+first+call+`"); os._exit(libc.`+call+` or writes() == before)'`)
		harness.ExpectOnDisk(t, data.Path, "file", first+call)
	}
	stores("", "sync()")
	stores("", "syncfs(os.open(d, 0))")
	m.Must(m.First, "! umount /srv/d </srv/d/file") // a failed unmount must leave the guard
	for _, first := range []string{"", "pkill -9 -xf ssi.node", "pkill -9 -xf ssi.cfs"} {
		stores(first, "umount(d)")
		released()
		m.Must(m.First, "mount /dev/vdb /srv/d")
		shared("/srv/d")
	}
	// A service unmounts a disk as soon as it is shared. The call may fail with EBUSY, but must not skip the flush.
	m.Must(m.First, "umount /srv/d")
	for _, signal := range []string{"0", "9"} { // for the node daemon
		m.Must(m.First, `systemd-run --quiet --wait -p DefaultDependencies=no python3 -Sc 'import ctypes, os; `+
			`d = b"/srv/d"; node = int(os.popen("pgrep -xf ssi.node").read()); `+
			`libc = ctypes.CDLL(None); assert os.system("mount /dev/vdb /srv/d") == 0; `+
			`until = lambda f: any(iter(f, None)); until(lambda: "/srv/d ext4" not in open("/proc/mounts").read()); `+
			`os.kill(node, `+signal+`); writes = lambda: open("/sys/block/vdb/stat").read().split()[4]; `+
			`open(d + b"/file", "wb", 0).write(b"early`+signal+`"); before = writes(); `+
			`until(lambda: libc.umount(d) == 0); os._exit(writes() == before)'`)
		harness.ExpectOnDisk(t, data.Path, "file", "early"+signal)
		released()
	}
	// A disk that cannot get a guard stays local.
	m.Must(m.First, "mv /dev/loop-control /dev/hidden && mount /dev/vdc "+harness.CollidingMountPoint)
	m.WaitOutput(m.First, harness.SlowPoll+"ssi status", "create a loop device")
	m.Must(m.First, "umount "+harness.CollidingMountPoint+" && mv /dev/hidden /dev/loop-control")
	harness.ExpectUnmounted(t, other.Path)
	// Nested disks are shared in turn, and both get guards.
	m.Must(m.First, "mount /dev/vdc /srv/d && (cd /srv/d && mount --mkdir /dev/vdb in)")
	shared("/srv/d/in")
	for _, d := range [][2]string{{"/srv/d/in", data.Path}, {"/srv/d", other.Path}} {
		m.Must(m.First, `systemd-run --quiet --wait -p DefaultDependencies=no python3 -Sc 'import ctypes, os; `+
			`d = b"`+d[0]+`"; open(d + b"/file", "wb", 0).write(d); os._exit(ctypes.CDLL(None).umount(d))'`)
		harness.ExpectOnDisk(t, d[1], "file", d[0])
	}
	released()
	m.Must(m.First, "mount /dev/vdb /srv/d")
	shared("/srv/d") // the last guard must not delay the shutdown
	// A disk that was shared before the services started has a guard, and is no longer held.
	shared("/mnt")
	m.Must(m.First, `systemd-run --quiet --wait -p DefaultDependencies=no python3 -Sc 'import ctypes, os; `+
		`open("/mnt/file", "wb", 0).write(b"boot"); os._exit(ctypes.CDLL(None).umount(b"/mnt"))'`)
	harness.ExpectOnDisk(t, atBoot.Path, "file", "boot")
	m.Must(m.First, "ssi doctor | grep '^ok *kernel *stacks'")
	m.First.Type("echo last >/srv/d/file; ssi poweroff")
	m.First.Off()
	harness.ExpectOnDisk(t, data.Path, "file", "last")
}
