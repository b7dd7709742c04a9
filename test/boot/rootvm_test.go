package test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// makePackage builds and installs a package on a machine, as a shell does.
const makePackage = `mkdir -p /tmp/p/DEBIAN /tmp/p/usr/bin &&
printf 'Package: greet\nVersion: 1\nArchitecture: all\nMaintainer: Ann <ann@example.org>\nDescription: greets\n' >/tmp/p/DEBIAN/control &&
printf '#!/bin/sh\necho hello from $(hostname)\n' >/tmp/p/usr/bin/greet && chmod 755 /tmp/p/usr/bin/greet &&
dpkg-deb -b /tmp/p /tmp/greet.deb && dpkg -i /tmp/greet.deb`

const sharedFstab = `LABEL=ssi-root / ext4 defaults 0 1
LABEL=data /srv/disk ext4 node=3,noatime 0 2
LABEL=gone /srv/gone ext4 x-ssi.node=2,nofail 0 0
tmpfs /srv/scratch tmpfs local,size=1m 0 0
`

// TestMachinesShareRoot: machines without a disk live in the Debian of the first one, and wait for it when its power
// is cut.
func TestMachinesShareRoot(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := newMachinesOf(t, site{root: config.RootNFS, count: 3, voters: 3, settings: `local_files = ["/etc/issue.net"]`,
		files: map[string]string{"etc/fstab": sharedFstab, "usr/sbin/update-grub": "#!/bin/sh\nuname -n >/boot/menu\n"}})
	m.found()
	m.boots()
	second, third := m.node(2), m.node(3, func(s *vm.Spec) { s.Disks = []vm.Disk{emptyDisk(t)} })
	for _, a := range []string{"52:54:00:55:00:02 --node 2", "52:54:00:55:00:03 --node 3"} {
		m.run(m.first, "ssi addnode "+a)
	}
	second.Start()
	third.Start()
	for _, n := range []string{"2", "3"} {
		// From inside of the process space: stand-ins are made before the root comes.
		m.until(m.first, "ssi onnode 1 ssi onnode "+n+" stat -f -c %T /", "nfs")
	}
	m.shell(second)
	m.shell(third)

	// A package and a user of one node are there on all; its name and its number are its own.
	m.run(second, strings.ReplaceAll(makePackage, "\n", " "))
	m.prints(m.first, "greet", "hello from first")
	m.prints(third, "greet", "hello from "+strings.TrimSpace(m.word(third, "uname -n")))
	m.prints(second, "ssi onnode 3 greet", "hello from node3")
	m.prints(second, `perl -e '$p = "/usr/bin/greet"; $v = pack("pp", $p, undef); syscall(0x5504, $p, $v, 0, 3); die $!'`, "hello from node3") // rexecve
	m.run(second, `printf '#!/bin/sh\nupdate-grub\n' | install /dev/stdin /var/lib/dpkg/info/greet.postrm && apt-get remove -y greet`)
	m.prints(third, "cat /boot/menu", "first") // who starts by it makes it
	m.run(third, "useradd -m -s /bin/sh ann")
	m.run(second, "su - ann -c 'echo from 2 >letter'")
	m.prints(m.first, "su - ann -c 'cat letter'", "from 2")
	ids := map[string]bool{}
	for _, on := range []*vmtest.Machine{m.first, second, third} {
		ids[m.word(on, "cat /etc/machine-id")] = true
	}
	if len(ids) != 3 {
		t.Errorf("machine-id of three machines: %v", ids)
	}
	m.run(second, "touch /tmp/mine")
	m.run(third, "! ls /tmp/mine")
	m.run(m.first, "echo one >/etc/issue.net")
	m.run(second, "echo two >/etc/issue.net")
	m.prints(third, "echo $(cat /cluster/node[12]/etc/issue.net; cut -c-6 /etc/issue.net)", "one two Debian")
	m.run(second, "ssi mklocalfile /etc/issue")
	m.until(m.first, "cat /etc/issue", "Debian") // this login is older than the cluster

	// Each node mounts its lines of fstab, and tells of those that it cannot.
	m.until(second, "findmnt -no FSTYPE /srv/scratch", "tmpfs")
	m.until(m.first, "ssi status", "find LABEL=gone")
	m.until(third, "findmnt -no OPTIONS /srv/disk", "noatime")

	// What one node mounts, all mount; and who unmounts it does so for all.
	host := strings.TrimSuffix(m.word(third, "findmnt -no SOURCE /"), ":/")
	m.run(third, fmt.Sprintf("mount -i -t nfs4 -o vers=4.2,addr=%s '%s:/home' /mnt", strings.Trim(host, "[]"), host))
	m.until(second, "ls /mnt", "ann")
	m.until(m.first, "ssi mount ls", "mnt")
	m.run(third, "cd /mnt") // a node where it is busy is told of, and not waited for
	m.run(second, "umount /mnt")
	m.until(m.first, "ssi status", "resource busy")
	m.run(third, "cd /")
	m.until(third, "mountpoint -q /mnt || echo gone", "gone")

	// A disk of any node is seen by all at the same place. Modules come from the root, too.
	m.run(third, "echo there >/srv/disk/file")
	m.until(m.first, "ssi onnode 1 cat /srv/disk/file", "there")
	m.until(second, "cat /srv/disk/file", "there")
	m.run(second, "ip link add d0 type dummy")

	// Who has a lock keeps it, and goes on when the server is back.
	m.run(second, "flock /srv/lock sh -c 'while date +%s >>/srv/log; do sleep 1; done' & sleep 1")
	m.run(third, "! flock -n /srv/lock true")
	m.until(m.first, "ssi cluster | grep -c voter", "3")
	m.first.Cut()
	second.Say(`node=1 from=UCLEANUP to=DOWN`) // a command there would wait
	m.first.Start()
	m.logIn(m.first)
	m.sees(m.first, 1, "UP")
	began := time.Now()
	m.run(second, "echo >/srv/after")
	t.Logf("from UP until files can be written again: %v", time.Since(began).Round(time.Second/10))
	m.run(third, "! flock -n /srv/lock true")
	m.until(m.first, fmt.Sprintf("test $(tail -n 1 /srv/log) -gt %d && echo goes on", time.Now().Unix()), "goes on")

	// A node that joins later mounts what the others have.
	m.until(m.first, "ssi onnode 1 cat /srv/disk/file", "there")
	m.run(third, "umount /srv/disk")
	m.until(second, "ls /srv/disk | wc -l", "0")

	// A machine that is revoked is cut off from the tunnel, also the one that holds init since the first was away.
	leader := m.word(m.first, `ssi cluster | awk '$4 == "init" {print $1}' | grep . || echo 3`)
	ping := "ping -c 1 -W 5 " + strings.TrimSuffix(strings.Trim(host, "[]"), "1") + leader
	m.run(m.first, ping)
	m.run(m.first, "ssi cluster revoke "+leader)
	m.run(m.first, ping+" 2>&1 | grep 'Required key not available'")
}

// emptyDisk has a file system without files.
func emptyDisk(t *testing.T) vm.Disk {
	t.Helper()
	path := filepath.Join(t.TempDir(), "empty.img")
	testkit.Must(t, os.WriteFile(path, nil, 0o600))
	testkit.Must(t, os.Truncate(path, 64<<20))
	if out, err := exec.Command("mke2fs", "-q", "-F", "-t", "ext4", "-L", "data", path).CombinedOutput(); err != nil {
		t.Fatalf("mke2fs: %v: %s", err, out)
	}
	return vm.Disk{Path: path}
}

// word is the last line that a command prints on a machine.
func (m *machines) word(on *vmtest.Machine, command string) string {
	m.t.Helper()
	lines := strings.Split(strings.TrimSpace(strings.ReplaceAll(m.run(on, command), "\r", "")), "\n")
	return lines[len(lines)-1]
}
