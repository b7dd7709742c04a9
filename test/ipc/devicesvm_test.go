package ipc_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// kernelScripts need CUSE and nbd. What is written to ttyS1 of node 2 comes back there. The first must run
// before any remote device has been opened.
var kernelScripts = []deviceScript{
	{"lazy", `grep -c '^cuse\|^nbd' /proc/modules; stat -c %F $R/rtc0 $R/vdb; ls -lL $R/{rtc,vd,disk/by-id/,ttyS}* >/dev/null 2>&1
ls /dev/ssi /dev/nbd* 2>/dev/null; there stat -c %F /cluster/node1/dev/vda /cluster/node1/dev/ttyS0
there sh -c 'head -c 2048 /cluster/node1/dev/vda | md5sum' | cmp - <(head -c 2048 /dev/vda | md5sum)
there devices open /cluster/node1/dev/vda x`,
		`0 character special file block special file block special file character special file EBUSY`},
	{"log", `there mknod /dev/log3 c 1 11; devices hold $R/log3 r <<<$'999\n999' | grep -cm1 '^[0-9]*,.*;'
there rm /dev/log3; soon unused`, `1`},
	{"serial", `stty -F $R/ttyS1 19200 raw -echo clocal; there stty -F /dev/ttyS1 speed
hold devices cat $R/ttyS1 r; echo hello >$R/ttyS1; line; printf . >$R/ttyS1; end
[ $(devices ioctl $R/ttyS1 w 0x5415) = $(there devices ioctl /dev/ttyS1 w 0x5415) ] && echo lines
devices ioctl $R/ttyS1 w 0x5409 1; test -t 0 <$R/ttyS1 && tty <$R/ttyS1`,
		`19200 reads hello lines 0 /run/ssi/dev/node2/ttyS1`},
	{"clock", `there devices ioctl /dev/rtc0 r 0x80247009 >/dev/null && devices ioctl $R/rtc0 r 0x80247009 >/dev/null && echo read
hold devices hold $R/rtc0 r; there devices open /dev/rtc0 r; end; there devices open /dev/rtc0 r
hwclock --rtc $R/rtc0 --show | grep -c '^20..-'; soon test ! -e /dev/ssi`, `read held EBUSY ok 1`},
	{"mount", `mkdir -p /tmp/m; mkfs.ext4 -qF -L far $R/vdb; soon test -e $R/disk/by-label/far; soon unused
there sh -c 'mkdir -p /tmp/m; mount /dev/vdb /tmp/m'; mount $R/vdb /tmp/m 2>&1 | grep -o 'busy'; there umount /tmp/m
mount $R/disk/by-label/far /tmp/m; there mount /dev/vdb /tmp/m 2>&1 | grep -o 'busy'
flushes() { there awk '{ print $16 }' /sys/block/vdb/stat; }; before=$(flushes); echo 1 >/tmp/m/one; sync /tmp/m/one
[ $(flushes) -gt $before ] && echo flushed
head -c 1000000 /dev/urandom >$W/data
(while [ ! -e $W/stop ]; do for i in 1 2 3; do dd if=$W/data of=/tmp/m/$i conv=fsync status=none || exit; done; done) & L=$!
for who in '1 iod' '2 iod' '1 node' '2 node'; do slay $who; echo 2 >/tmp/m/two; sync /tmp/m/two; done
touch $W/stop; wait $L; echo $?; umount /tmp/m; soon unused; e2fsck -fn $R/vdb >/dev/null 2>&1; echo $?; soon unused
there sh -c 'mount /dev/vdb /tmp/m; cat /tmp/m/[123]; umount /tmp/m' | cmp - <(cat $W/data{,,})
swapon $R/vdb 2>&1 | grep -c swapon`, `busy busy flushed 0 0 1`},
}

// deviceMachines starts node 1 and boots node 2 from it. Node 2 has the devices; disk is its vdb.
func deviceMachines(t *testing.T, scripts []deviceScript) (m *harness.Machines, second *vmtest.Machine, disk string) {
	files := deviceFiles(t, scripts...)
	files["srv/patiently"] = strings.Replace(harness.WatchdogScript, "KILL 100", "KILL 320", 1) // within vmtest.Patience
	m = harness.StartSite(t, harness.Site{Root: config.RootNFS, Unencrypted: true, Count: 2, Voters: 1, Files: files})
	m.InitCluster()
	m.WaitNetboot()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	disk, line := sparse(t, 64<<20), filepath.Join(t.TempDir(), "line")
	testkit.Must(t, unix.Mkfifo(line, 0o600))
	second = m.NetbootNode(2, func(s *vm.Spec) {
		s.Extra = append(s.Extra, "-chardev", "pipe,id=line,path="+line, "-device", "isa-serial,chardev=line,index=1",
			"-drive", "if=none,id=other,format=raw,file="+sparse(t, 1<<20), "-device", "virtio-blk-pci,drive=other",
			"-drive", "if=none,id=far,format=raw,file="+disk, "-device", "virtio-blk-pci,drive=far,serial=far1",
			"-device", "virtio-scsi-pci,id=scsi")
	})
	second.Start()
	m.WaitNFSRoot(2)
	m.First.Type("exit") // this login began before there was a process space
	m.LogIn(m.First)
	return m, second, disk
}

func sparse(t *testing.T, size int64) string {
	path := filepath.Join(t.TempDir(), "disk")
	testkit.Must(t, os.WriteFile(path, nil, 0o600))
	testkit.Must(t, os.Truncate(path, size))
	return path
}

// eventScripts run in order, with a machine event such as hotplug between them. Their background processes write to a
// file.
var eventScripts = []deviceScript{
	{"plugged", `soon there test -b /dev/sda; test -b $R/sda && echo shown; soon test -b $R/disk/by-id/wwn-0x5000c50015ea71ac
there mkfs.ext2 -qF -L near /dev/sda; soon test -b $R/disk/by-label/near
mkfs.ext4 -qF $R/sda; soon test ! -e $R/disk/by-label/near; mkdir -p /tmp/u; mount $R/sda /tmp/u; echo 1 >/tmp/u/file; sync /tmp/u/file
devices open $R/bsg/* r`, `shown EOPNOTSUPP`},
	{"unplugged", `soon there test ! -e /dev/sda; test -e $R/sda || echo gone
dd if=/dev/zero of=/tmp/u/file count=1 conv=fsync 2>&1 | grep -c 'Input/output error\|Read-only'; umount /tmp/u; soon unused`,
		`gone 1`},
	{"mounted", `mkdir -p /tmp/m /tmp/e; mkfs.ext4 -qF $R/vdb; mkfs.ext2 -qF $R/vda; mount $R/vda /tmp/e
echo old >/tmp/e/file; sync /tmp/e/file # ext4 says ENOSPC for a new one if it cannot read its bitmap
printf '[devices]\nwait = "10m"\n' >>/etc/ssi/ssi.toml; mount $R/vdb /tmp/m; echo before >/tmp/m/a; sync /tmp/m/a`, ``},
	{"dead", `setsid -f sh -c 'echo meanwhile >/tmp/m/b; sync /tmp/m/b; echo $? >/tmp/synced' >/dev/null 2>&1
dd if=/dev/zero of=/tmp/e/file count=1 conv=notrunc,fsync 2>&1 | grep -c 'Input/output error'; umount /tmp/e; ls /tmp/synced 2>&1 | wc -w`,
		`1 9`},
	{"back", `soon test -s /tmp/synced; cat /tmp/synced; umount /tmp/m; soon unused; e2fsck -fn $R/vdb >/dev/null 2>&1; echo $?
mount $R/vdb /tmp/m; cat /tmp/m/[ab]; echo at the end >/tmp/m/c`, `0 0 before meanwhile`},
}

// TestMachinesDevices: the devices of another machine appear as real devices in the local kernel.
func TestMachinesDevices(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	scripts := slices.Concat(kernelScripts, deviceScripts, contextScripts)
	m, second, disk := deviceMachines(t, slices.Concat(scripts, eventScripts))
	run := func(command string) string { return m.Must(m.First, command) }
	for _, s := range scripts {
		t.Run(s.name, func(t *testing.T) { s.check(t, run) })
	}
	qemu := func(command string, arguments map[string]any) {
		_, err := second.QMP(t.Context(), command, arguments)
		testkit.Must(t, err)
	}
	t.Run("hotplug", func(t *testing.T) {
		qemu("blockdev-add", map[string]any{"driver": "file", "node-name": "new", "filename": sparse(t, 8<<20)})
		qemu("device_add", map[string]any{"driver": "scsi-hd", "id": "stick", "drive": "new", "wwn": 0x5000c50015ea71ac})
		eventScripts[0].check(t, run)
		qemu("device_del", map[string]any{"id": "stick"})
		eventScripts[1].check(t, run)
	})
	t.Run("death", func(t *testing.T) {
		eventScripts[2].check(t, run)
		second.Cut()
		m.WaitState(m.First, 2, "DOWN")
		eventScripts[3].check(t, run)
		second.Start()
		m.WaitState(m.First, 2, "UP")
		eventScripts[4].check(t, run)
		m.First.Type("ssi poweroff")
		m.First.Off()
		if all, err := os.ReadFile(disk); !bytes.Contains(all, []byte("at the end\n")) {
			t.Errorf("the disk lacks what was written last before the machine ended: %v", err)
		}
	})
}
