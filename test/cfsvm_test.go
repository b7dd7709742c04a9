package test

import (
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// TestMachinesCFS: two machines and their systemd live in the root of the first by CFS. One writes while the other
// restarts and has its power cut. Then they change over to NFS.
func TestMachinesCFS(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := newSite(t, site{root: config.RootCFS, services: true, open: true, count: 2, voters: 1, packages: []string{"hello"},
		files: map[string]string{
			"etc/fstab":           "LABEL=ssi-root / ext4 defaults 0 1\nLABEL=data /home ext4 nosuid 0 2\n",
			"usr/local/bin/count": "#!/bin/sh -e\n" + strings.Replace(counting, "0.01", "1", 1) + "\n",
		}})
	m.first = m.installed("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, emptyDisk(t)) })
	m.found()
	const kind = "findmnt -no FSTYPE /"
	m.until(m.first, "cat /run/ssi/root", "true")
	m.first.Type("exit") // this login is older than the cluster
	m.logIn(m.first)
	m.prints(m.first, kind, "fuse.cfs")
	m.until(m.first, "systemctl is-active cron", "active")

	second := m.node(2)
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.until(m.first, "ssi onnode 2 "+kind, "fuse.cfs")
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
	m.prints(m.first, kind, "ext4")
	m.until(m.first, "cat /proc/net/udp", "0043") // port 67: it has made an initramfs with the modules of NFS
	second.Start()
	m.until(m.first, "ssi onnode 2 "+kind, "nfs4")
	m.prints(m.first, "ssi onnode 2 cat /home/file", "last")
}

// restart has the first machine end in order, and logs in when it is back.
func (m *machines) restart() {
	m.t.Helper()
	m.first.Type("ssi reboot")
	m.first.Off()
	m.first.Start()
	m.logIn(m.first)
}
