package test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

const (
	rootKind = "findmnt -no FSTYPE /"
	withHome = "LABEL=ssi-root / ext4 defaults 0 1\nLABEL=data /home ext4 nosuid 0 2\n"
)

// foundInCFS founds the cluster, and has the login on the first machine be one that lives in CFS.
func (m *machines) foundInCFS() {
	m.t.Helper()
	m.found()
	m.until(m.first, "test -e "+api.RootMark+" && echo rooted", "rooted")
	m.until(m.first, "touch /srv/early", "Read-only file system")
	m.run(m.first, "touch /etc/ssi/ssi.toml && ssi onnode 1 touch /srv/early")
	m.first.Type("exit") // this login is older than the cluster
	m.logIn(m.first)
	m.prints(m.first, rootKind, "fuse.cfs")
}

// TestMachinesInCFS is the short one: a machine boots from the first, and each reads what the other has just written.
func TestMachinesInCFS(t *testing.T) {
	t.Parallel()
	m := newMachinesOf(t, site{root: config.RootCFS, count: 2, voters: 1})
	m.foundInCFS()
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.until(m.first, "cat /proc/net/udp", "0043") // port 67
	m.node(2).Start()
	m.until(m.first, "ssi onnode 2 "+rootKind, "fuse.cfs")
	m.prints(m.first, "echo one >/srv/file; ssi onnode 2 sed -i s/one/two/ /srv/file; cat /srv/file", "two")
	m.prints(m.first, "echo $(stat -c %Hd:%Ld /; ssi onnode 2 stat -c %Hd:%Ld /)", "0:512 0:512")
	for _, call := range []string{"sync", "sync -f /"} { // the last columns are the journal's size and the directory
		m.run(m.first, `ssi onnode 2 sh -ec 'echo >/srv/file; `+call+`; grep " 0  */$" /proc/cluster/cfs'`)
	}
}

// TestMachinesCFS: two machines and their systemd live in the root of the first by CFS. One writes while the other
// restarts and has its power cut. Then they change over to NFS.
func TestMachinesCFS(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := newSite(t, site{root: config.RootCFS, services: true, open: true, count: 2, voters: 1, packages: []string{"hello"},
		files: map[string]string{
			"etc/fstab":           withHome,
			"usr/local/bin/count": "#!/bin/sh -e\n" + strings.Replace(counting, "0.01", "1", 1) + "\n",
		}})
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, emptyDisk(t)) })
	m.foundInCFS()
	m.until(m.first, "systemctl is-active cron", "active")

	second := m.node(2)
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.until(m.first, "ssi onnode 2 "+rootKind, "fuse.cfs")
	m.shell(second)
	m.until(second, "systemctl is-system-running", "running")
	m.run(second, "echo there >/home/file")
	m.prints(m.first, "echo $(cat /home/file; findmnt -no FSTYPE /home)", "there fuse.cfs")

	m.run(second, "apt-get install -y hello")
	m.prints(m.first, "hello", "Hello, world!")

	m.run(second, "setsid -f sh -c 'count; echo status $?' >/run/counted 2>&1")
	for _, end := range []func(){m.restart, func() {
		m.first.Cut()
		m.first.Start()
		m.logIn(m.first)
	}} {
		m.until(m.first, "test $(wc -l </srv/count) -gt 2 && echo counts", "counts")
		end()
		m.sees(m.first, 2, "UP")
		before := m.word(second, "wc -l </srv/count")
		m.until(second, "test $(wc -l </srv/count) -gt "+before+" && echo more", "more")
	}
	m.run(second, "touch /run/enough")
	m.until(second, "cat /run/counted", "status 0")
	m.run(m.first, "ssi onnode 1 sh -c 'seq "+m.word(second, "head -n 1 /run/counted")+" | cmp - /srv/count && hello'")

	m.run(m.first, `sed -i 's/^root = .*/root = "nfs"/' /etc/ssi/ssi.toml`)
	m.run(second, "echo last >/home/file")
	second.Type("ssi poweroff")
	second.Off()
	m.restart()
	m.prints(m.first, rootKind, "ext4")
	m.until(m.first, "cat /proc/net/udp", "0043") // port 67: it has made an initramfs with the modules of NFS
	second.Start()
	m.until(m.first, "ssi onnode 2 "+rootKind, "nfs4")
	m.prints(m.first, "ssi onnode 2 cat /home/file", "last")
}

// TestMachinesChangeRoot: an installation with a second disk changes from NFS to CFS, and back. What was
// written last in one way is there in the other.
func TestMachinesChangeRoot(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := newSite(t, site{root: config.RootNFS, open: true, count: 2, voters: 1,
		files: map[string]string{"etc/fstab": withHome}})
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, emptyDisk(t)) })
	m.found()
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	second, written := m.node(2), ""
	for i, way := range []struct{ root, first, second string }{
		{config.RootNFS, "ext4", "nfs4"}, {config.RootCFS, "fuse.cfs", "fuse.cfs"}, {config.RootNFS, "ext4", "nfs4"},
	} {
		if i > 0 {
			m.run(m.first, `sed -i 's/^root = .*/root = "`+way.root+`"/' /etc/ssi/ssi.toml`)
			if way.root == config.RootCFS { // the other machine is forgotten
				m.restart()
				m.until(m.first, "ssi status", "still have the former")
				second.Cut()
			} else {
				m.shell(second)
				second.Type("ssi poweroff")
				second.Off()
				m.restart()
			}
		}
		m.prints(m.first, rootKind, way.first)
		m.until(m.first, "cat /proc/net/udp", "0043") // port 67: it has made an initramfs with the modules of this way
		second.Start()
		m.until(m.first, "ssi onnode 2 "+rootKind, way.second)
		m.run(m.first, "ssi onnode 2 sh -c 'echo "+way.root+" | tee -a /srv/file /home/file /var/log/own'")
		m.prints(m.first, "ssi onnode 2 findmnt -no FSTYPE /home", way.second)
		written += way.root + " "
		m.prints(m.first, "echo $(cat /srv/file /home/file /var/lib/ssi-nodes/2/var/log/own)", strings.TrimSpace(strings.Repeat(written, 3)))
		m.until(m.first, "ssi status", "Nothing is wrong")
	}
}

// restart has the first machine end in order, and logs in when it is back.
func (m *machines) restart() {
	m.t.Helper()
	m.first.Type("ssi reboot")
	m.first.Off()
	m.first.Start()
	m.logIn(m.first)
}
