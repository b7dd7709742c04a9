package boot_test

import (
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

const withHome = "LABEL=ssi-root / ext4 defaults 0 1\nLABEL=data /home ext4 nosuid 0 2\n"

// TestMachinesInCFS is the short CFS test: a machine boots from the first, and each reads what the other has just
// written.
func TestMachinesInCFS(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	m := harness.StartSite(t, harness.Site{Root: config.RootCFS, Count: 2, Voters: 1, Files: map[string]string{
		"etc/fstab": "LABEL=ssi-root / ext4 defaults 0 1\n/srv /mnt none bind 0 0\n"}})
	m.InitClusterInCFS()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67
	m.NetbootNode(2).Start()
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.ExpectLine(m.First, "echo one >/srv/file; ssi onnode 2 sed -i s/one/two/ /srv/file; cat /srv/file", "two")
	m.ExpectLine(m.First, "echo $(cat /mnt/file; findmnt -no FSTYPE /mnt)", "two fuse.cfs")
	m.ExpectLine(m.First, "echo $(stat -c %Hd:%Ld /; ssi onnode 2 stat -c %Hd:%Ld /)", "0:512 0:512")
	for _, call := range []string{"sync", "sync -f /"} { // the last columns are the journal's size and the directory
		m.Must(m.First, `ssi onnode 2 sh -ec 'echo >/srv/file; `+call+`; grep " 0  */$" /proc/cluster/cfs'`)
	}
}

// TestMachinesCFS: two machines run systemd in the first machine's root over CFS. One writes while the other reboots
// and loses power. Then both switch to NFS.
func TestMachinesCFS(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Services: true, Unencrypted: true, Count: 2, Voters: 1, Packages: []string{"hello"},
		Files: map[string]string{
			"etc/fstab":           withHome,
			"usr/local/bin/count": "#!/bin/sh -e\n" + strings.Replace(harness.CounterScript, "0.01", "1", 1) + "\n",
		}})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, harness.EmptyDisk(t)) })
	m.InitClusterInCFS()
	m.WaitOutput(m.First, "systemctl is-active cron", "active")

	second := m.NetbootNode(2)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	second.Start()
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.OpenShell(second)
	m.WaitOutput(second, "systemctl is-system-running", "running")
	m.Must(second, "echo there >/home/file")
	m.ExpectLine(m.First, "echo $(cat /home/file; findmnt -no FSTYPE /home)", "there fuse.cfs")

	m.Must(second, "apt-get install -y hello")
	m.ExpectLine(m.First, "hello", "Hello, world!")

	m.Must(second, "setsid -f sh -c 'count; echo status $?' >/run/counted 2>&1")
	for _, end := range []func(){m.RebootFirst, func() {
		m.First.Cut()
		m.First.Start()
		m.LogIn(m.First)
	}} {
		m.WaitOutput(m.First, "test $(wc -l </srv/count) -gt 2 && echo counts", "counts")
		end()
		m.WaitState(m.First, 2, "UP")
		before := m.LastLine(second, "wc -l </srv/count")
		m.WaitOutput(second, "test $(wc -l </srv/count) -gt "+before+" && echo more", "more")
	}
	m.Must(second, "touch /run/enough")
	m.WaitOutput(second, "cat /run/counted", "status 0")
	m.Must(m.First, "ssi onnode 1 sh -c 'seq "+m.LastLine(second, "head -n 1 /run/counted")+" | cmp - /srv/count && hello'")

	m.Must(m.First, `sed -i 's/^root = .*/root = "nfs"/' /etc/ssi/ssi.toml`)
	m.Must(second, "echo last >/home/file")
	second.Type("ssi poweroff")
	second.Off()
	m.RebootFirst()
	m.ExpectLine(m.First, harness.RootTypeCommand, "ext4")
	m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67: it has made an initramfs with the modules of NFS
	second.Start()
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "nfs4")
	m.ExpectLine(m.First, "ssi onnode 2 cat /home/file", "last")
}

// TestMachinesChangeRoot: an installation with a second disk switches from NFS to CFS and back. The last writes before
// each switch are preserved.
func TestMachinesChangeRoot(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootNFS, Unencrypted: true, Count: 2, Voters: 1,
		Files: map[string]string{"etc/fstab": withHome}})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, harness.EmptyDisk(t)) })
	m.InitCluster()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	second, written := m.NetbootNode(2), ""
	for i, way := range []struct{ root, first, second string }{
		{config.RootNFS, "ext4", "nfs4"}, {config.RootCFS, "fuse.cfs", "fuse.cfs"}, {config.RootNFS, "ext4", "nfs4"},
	} {
		if i > 0 {
			m.Must(m.First, `sed -i 's/^root = .*/root = "`+way.root+`"/' /etc/ssi/ssi.toml`)
			if way.root == config.RootCFS { // without rebooting the other machine
				m.RebootFirst()
				m.WaitOutput(m.First, "ssi status", "still have the previous root")
				second.Cut()
			} else {
				m.OpenShell(second)
				second.Type("ssi poweroff")
				second.Off()
				m.RebootFirst()
			}
		}
		m.ExpectLine(m.First, harness.RootTypeCommand, way.first)
		m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67: the initramfs for this root type is ready
		second.Start()
		m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, way.second)
		m.Must(m.First, "ssi onnode 2 sh -c 'echo "+way.root+" | tee -a /srv/file /home/file /var/log/own'")
		m.ExpectLine(m.First, "ssi onnode 2 findmnt -no FSTYPE /home", way.second)
		written += way.root + " "
		m.ExpectLine(m.First, "echo $(cat /srv/file /home/file /var/lib/ssi-nodes/2/var/log/own)", strings.TrimSpace(strings.Repeat(written, 3)))
		m.WaitOutput(m.First, "ssi status", "Nothing is wrong")
	}
}
