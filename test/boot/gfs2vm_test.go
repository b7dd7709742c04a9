package boot_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// gfs2Lock takes a lock by fcntl(2): try FILE; or wait FILE [SECONDS]; or hold FILE, which waits and keeps it.
const gfs2Lock = `#!/usr/bin/perl
use Fcntl;
my ($how, $file, $limit) = @ARGV;
open(my $f, ">>", $file) or die "$file: $!";
$| = 1; $SIG{ALRM} = sub {}; alarm($limit // 0);
my $range = pack("s s x4 q q l x4", F_WRLCK, 0, 0, 0, 0);
print fcntl($f, $how eq "try" ? F_SETLK : F_SETLKW, $range) ? "got\n" : "$!\n";
sleep if $how eq "hold";
`

// gfs2Disk makes a disk with an empty GFS2 for two machines.
func gfs2Disk(t *testing.T, table string) vm.Disk {
	t.Helper()
	path := filepath.Join(t.TempDir(), "gfs2.img")
	testkit.Must(t, vm.CreateDisk(path, 1<<30))
	if out, err := exec.Command("mkfs.gfs2", "-O", "-t", table, "-j", "2", path).CombinedOutput(); err != nil {
		t.Fatalf("mkfs.gfs2, of the package gfs2-utils: %v: %s", err, out)
	}
	return vm.Disk{Path: path, Shared: true}
}

// TestMachinesGFS2: two machines have their root on a shared disk, and one keeps working whatever happens to the
// other.
func TestMachinesGFS2(t *testing.T) {
	t.Parallel()
	if os.Getenv("SSI_TEST_GFS2") != "1" {
		t.Skip("skipped: it needs gfs2-utils and a kernel of 100 MB; SSI_TEST_GFS2=1 runs it")
	}
	root, data := gfs2Disk(t, "vm:root"), gfs2Disk(t, "vm:data")
	shared := func(s *vm.Spec) { s.Disks = append(s.Disks, root, data) }
	m, disk := harness.NewSite(t, harness.Site{Kernel: vmtest.GenericKernel, Root: "gfs2:LABEL=vm:root", Count: 3, Voters: 1,
		Files: map[string]string{"usr/bin/lock": gfs2Lock}})
	m.First = m.StartInstalled("first", 1, disk, shared)
	began := time.Now()
	step := func(what string) { t.Logf("%v: %s", time.Since(began).Round(time.Second), what) }
	on := func(n int, command string) string { return fmt.Sprintf("ssi onnode %d sh -c '%s'", n, command) }
	run := func(n int, command string) { t.Helper(); m.Must(m.First, on(n, command)) }
	until := func(n int, command, text string) { t.Helper(); m.WaitOutput(m.First, on(n, command), text) }
	prints := func(n int, command, line string) { t.Helper(); m.ExpectLine(m.First, on(n, command), line) }
	hold := func(n int, file string) {
		t.Helper()
		// Without a terminal, which would hang up before the child has its session.
		m.Must(m.First, on(n, "setsid -f lock hold "+file+" >/tmp/held 2>&1")+" </dev/null")
	}
	const signal = `p=$(pgrep -P 1 -xf "ssi node") && kill -%s $p && while kill -0 $p; do sleep 1; done`
	const refused, frontend = "Resource temporarily unavailable", "/var/lib/dpkg/lock-frontend"

	step("the first node fills it")
	m.InitCluster()
	m.WaitOutput(m.First, "ssi cluster -v", "mount their root from")
	m.Must(m.First, "mount -t gfs2 /dev/vdb /mnt")
	m.Must(m.First, "tar -C / -c --one-file-system --exclude=./usr/lib/modules --exclude=./usr/share --exclude=./boot "+
		"--exclude=./var/lib/ssi --exclude=./etc/ssi --exclude=./etc/fstab . | tar -C /mnt -x; sync")

	step("two journals are too few for three")
	second, third := m.NetbootNode(2, shared), m.NetbootNode(3, shared)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2 && ssi addnode 52:54:00:55:00:03 --node 3")
	second.Start()
	until(2, "stat -f -c %T /", "gfs2")
	third.Start()
	third.Say("too few journals")
	m.Must(m.First, "umount /mnt")
	until(3, "stat -f -c %T /", "gfs2")
	until(2, "ss -Htn dport = 21064 or sport = 21064 | grep -q ]: && echo tunnel", "tunnel")

	step("a daemon ends in order, with what runs there for others, and its machine goes on")
	m.First.Run(on(3, fmt.Sprintf(signal, "TERM")))
	third.Say("the node stays in the cluster")
	until(3, "lock try /srv/file", "got")

	step("files and locks")
	run(2, "echo hello >/srv/file")
	prints(3, "cat /srv/file", "hello")
	hold(2, frontend)
	until(2, "cat /tmp/held", "got")
	prints(3, "lock try "+frontend, refused)
	prints(3, "lock wait "+frontend+" 1", "Interrupted system call")
	run(3, "dpkg --configure -a 2>&1 | grep locked")
	hold(3, frontend)

	step("a disk for data")
	run(2, "mount -t gfs2 /dev/vdb /mnt && echo data >/mnt/file")
	until(3, "cat /mnt/file", "data")

	step("daemons are killed: who holds a lock keeps it, and who waits goes on waiting")
	for _, n := range []int{2, 3} {
		prints(n, fmt.Sprintf(signal, "KILL")+" && lock try /srv/file", "got")
		until(3, "lock try "+frontend, refused)
	}
	run(3, "test ! -s /tmp/held")

	step("a power cut")
	run(2, "echo last >/srv/last && sync /srv/last")
	second.Cut()
	until(3, "cat /tmp/held", "got")
	prints(3, "cat /srv/last", "last")
	run(3, "echo more >>/mnt/file")
	prints(3, "dmesg | grep -o Replayed || :", "Replayed")

	step("it comes back")
	second.Start()
	until(2, "cat /mnt/file", "more")

	step("a daemon hangs: its machine is off before its lock is free")
	m.Must(m.First, "setsid -f "+on(3, fmt.Sprintf(signal, "STOP"))+" >/dev/null 2>&1 </dev/null")
	prints(2, "lock wait "+frontend, "got")
	if third.On() {
		t.Fatal("node 3 has lost its lock and still runs")
	}

	step("a cable is pulled")
	third.Start()
	until(3, "cat /mnt/file", "more")
	third.Link(0, false)
	third.Off()

	step("the last one ends in order, and leaves the disks whole")
	m.WaitState(m.First, 3, "DOWN")
	run(2, "echo end >/srv/end && echo end >/mnt/end")
	m.Must(m.First, "ssi clusternode_shutdown -h -N 2 now")
	second.Say("Power down")
	m.ExpectLine(m.First, "ssi clreg ls /sys/dlm | grep -cE 'dlm/(spaces|locks)/' || :", "0")
	for _, d := range []vm.Disk{root, data} {
		if out, err := exec.Command("fsck.gfs2", "-n", d.Path).CombinedOutput(); err != nil {
			t.Errorf("fsck.gfs2: %v: %s", err, out)
		}
	}
}
