package boot_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

const sharedFstab = `LABEL=ssi-root / ext4 defaults 0 1
LABEL=data /srv/disk ext4 node=3,noatime 0 2
LABEL=gone /srv/gone ext4 x-ssi.node=2,nofail 0 0
tmpfs /srv/scratch tmpfs local,size=1m 0 0
`

// TestMachinesShareRoot: diskless machines use the first machine's Debian root, and wait for that machine when it
// loses power.
func TestMachinesShareRoot(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := harness.StartSite(t, harness.Site{Root: config.RootNFS, Count: 3, Voters: 3, Settings: `local_files = ["/etc/issue.net"]`,
		Files: map[string]string{"etc/fstab": sharedFstab, "usr/sbin/update-grub": "#!/bin/sh\nuname -n >/boot/menu\n"}})
	m.InitCluster()
	m.WaitNetboot()
	second, third := m.NetbootNode(2), m.NetbootNode(3, func(s *vm.Spec) { s.Disks = []vm.Disk{harness.EmptyDisk(t)} })
	for _, a := range []string{"52:54:00:55:00:02 --node 2", "52:54:00:55:00:03 --node 3"} {
		m.Must(m.First, "ssi addnode "+a)
	}
	second.Start()
	third.Start()
	for _, n := range []string{"2", "3"} {
		// Run from the process space, so that placeholder processes are created before the root is mounted.
		m.WaitOutput(m.First, "ssi onnode 1 ssi onnode "+n+" stat -f -c %T /", "nfs")
	}
	m.OpenShell(second)
	m.OpenShell(third)

	// A package or user added on one node exists on all. Host names and node numbers stay node-local.
	m.Must(second, strings.ReplaceAll(harness.InstallPackageScript, "\n", " "))
	m.ExpectLine(m.First, "greet", "hello from first")
	m.ExpectLine(third, "greet", "hello from "+strings.TrimSpace(m.LastLine(third, "uname -n")))
	m.ExpectLine(second, "ssi onnode 3 greet", "hello from node3")
	m.ExpectLine(second, `perl -e '$p = "/usr/bin/greet"; $v = pack("pp", $p, undef); syscall(0x5504, $p, $v, 0, 3); die $!'`, "hello from node3") // rexecve
	m.Must(second, `printf '#!/bin/sh\nupdate-grub\n' | install /dev/stdin /var/lib/dpkg/info/greet.postrm && apt-get remove -y greet`)
	m.ExpectLine(third, "cat /boot/menu", "first") // written by the node that boots from it
	m.Must(third, "useradd -m -s /bin/sh ann")
	m.Must(second, "su - ann -c 'echo from 2 >letter'")
	m.ExpectLine(m.First, "su - ann -c 'cat letter'", "from 2")
	ids := map[string]bool{}
	for _, on := range []*vmtest.Machine{m.First, second, third} {
		ids[m.LastLine(on, "cat /etc/machine-id")] = true
	}
	if len(ids) != 3 {
		t.Errorf("machine-id of three machines: %v", ids)
	}
	m.Must(second, "touch /tmp/mine")
	m.Must(third, "! ls /tmp/mine")
	m.Must(m.First, "echo one >/etc/issue.net")
	m.Must(second, "echo two >/etc/issue.net")
	m.ExpectLine(third, "echo $(cat /cluster/node[12]/etc/issue.net; cut -c-6 /etc/issue.net)", "one two Debian")
	m.Must(second, "ssi mklocalfile /etc/issue")
	m.WaitOutput(m.First, "cat /etc/issue", "Debian") // this login is older than the cluster

	// Each node mounts its fstab entries and reports those that fail.
	m.WaitOutput(second, "findmnt -no FSTYPE /srv/scratch", "tmpfs")
	m.WaitOutput(m.First, "ssi status", "find LABEL=gone")
	m.WaitOutput(third, "findmnt -no OPTIONS /srv/disk", "noatime")

	// A mount or unmount on one node applies to all nodes.
	host := strings.TrimSuffix(m.LastLine(third, "findmnt -no SOURCE /"), ":/")
	m.Must(third, fmt.Sprintf("mount -i -t nfs4 -o vers=4.2,addr=%s '%s:/home' /mnt", strings.Trim(host, "[]"), host))
	m.WaitOutput(second, "ls /mnt", "ann")
	m.WaitOutput(m.First, "ssi mount ls", "mnt")
	m.Must(third, "cd /mnt") // a node with a busy mount is reported, not waited for
	m.Must(second, "umount /mnt")
	m.WaitOutput(m.First, "ssi status", "resource busy")
	m.Must(third, "cd /")
	m.WaitOutput(third, "mountpoint -q /mnt || echo gone", "gone")

	// A disk of any node is seen by all at the same place. Modules come from the root, too.
	m.Must(third, "echo there >/srv/disk/file")
	m.WaitOutput(m.First, "ssi onnode 1 cat /srv/disk/file", "there")
	m.WaitOutput(second, "cat /srv/disk/file", "there")
	m.Must(second, "ip link add d0 type dummy")

	// A lock holder keeps its lock, and continues when the server returns.
	m.Must(second, "flock /srv/lock sh -c 'while date +%s >>/srv/log; do sleep 1; done' & sleep 1")
	m.Must(third, "! flock -n /srv/lock true")
	m.WaitOutput(m.First, "ssi cluster | grep -c voter", "3")
	m.First.Cut()
	second.Say(`node=1 from=UCLEANUP to=DOWN`) // a command there would wait
	m.First.Start()
	m.LogIn(m.First)
	m.WaitState(m.First, 1, "UP")
	began := time.Now()
	m.Must(second, "echo >/srv/after")
	t.Logf("from UP until files can be written again: %v", time.Since(began).Round(time.Second/10))
	m.Must(third, "! flock -n /srv/lock true")
	m.WaitOutput(m.First, fmt.Sprintf("test $(tail -n 1 /srv/log) -gt %d && echo goes on", time.Now().Unix()), "goes on")

	// A node that joins later mounts what the others have.
	m.WaitOutput(m.First, "ssi onnode 1 cat /srv/disk/file", "there")
	m.Must(third, "umount /srv/disk")
	m.WaitOutput(second, "ls /srv/disk | wc -l", "0")

	// A revoked machine is cut off from the tunnel, even the one that became leader while the first was down.
	leader := m.LastLine(m.First, `ssi cluster | awk '$4 == "init" {print $1}' | grep . || echo 3`)
	ping := "ping -c 1 -W 5 " + strings.TrimSuffix(strings.Trim(host, "[]"), "1") + leader
	m.Must(m.First, ping)
	m.Must(m.First, "ssi cluster revoke "+leader)
	m.Must(m.First, ping+" 2>&1 | grep 'Required key not available'")
}
