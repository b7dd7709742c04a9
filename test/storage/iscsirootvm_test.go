package storage_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesISCSIRoot: the root is on an iSCSI target that requires CHAP. A machine with a boot disk serves it
// first, and a diskless one takes it over. Each recovers its sessions while there is no root.
func TestMachinesISCSIRoot(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	const first, second, secret = "iqn.2026-12.test.ssi:one", "iqn.2026-12.test.ssi:two", "Vq7secret0fTheSan"
	s := &sanSite{image: t.TempDir() + "/root.img", began: time.Now()}
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Count: 3, Voters: 1,
		ExtraPackages: "open-iscsi",
		Settings: fmt.Sprintf(`storage = [{dir = "/", kind = "shared", servers = [1, 2], target = %q, portals = [%q, %q], initiators = [%q, %q]}]`,
			vmtest.SANTarget, vmtest.Portal1, vmtest.Portal2, first, second),
		Files: map[string]string{"usr/local/bin/count": syncedCounting},
		Prepare: func(root string) error {
			return os.WriteFile(root+"/etc/ssi/iscsid.conf", []byte("node.session.auth.authmethod = CHAP\n"+
				"node.session.auth.username = web\nnode.session.auth.password = "+secret+"\n"), 0o600)
		}})
	harness.HostScript(t, "/", fmt.Sprintf("cp %s %s; tune2fs -L ssi-cluster -U random %[2]s", disk.Path, s.image)) // copying is slow
	s.Machines, s.san = m, m.ISCSI("ic", s.image)
	s.san.RequireCHAP("web", "anotherSecret")
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Memory = 1024 })
	m.Must(m.First, "dmesg -n 1")
	m.InitCluster()

	s.step("the target refuses the secret")
	m.WaitOutput(m.First, "ssi status", "authorization failure")
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2 --address 10.55.0.2")
	s.san.RequireCHAP("web", secret)

	s.step("the target accepts it")
	s.heldBy(first, 1)
	m.WaitOutput(m.First, "test -e "+api.RootMark+" && echo rooted || sleep 5", "rooted")
	m.First.Type("exit") // this login is older than the root
	m.LogIn(m.First)
	m.ExpectLine(m.First, harness.RootTypeCommand, "fuse.cfs")

	s.step("a diskless machine boots")
	s.second = m.NetbootNode(2, func(s *vm.Spec) { s.Memory = 1024 })
	s.startSecond()
	for n, name := range map[int]string{1: first, 2: second} {
		if got := s.initiator(n); got != name {
			t.Errorf("node %d has the name %s", n, got)
		}
		s.waitOn(n, "iscsiadm -m session | wc -l | sed s/$/sessions/", "2sessions")
	}
	m.Must(m.First, "mkdir /srv/d")
	s.startCounting()
	m.WaitOutput(m.First, "ssi cfs move / 2", "Node 2 serves")
	s.heldBy(second, 1)
	s.goesOn()

	s.step("its node daemon, and with it iscsid, is restarted")
	s.second.Type(`ssi localview pkill -9 -xf "ssi node"`)
	s.second.Say("msg=serving")
	s.goesOn()

	s.step("the network to the target fails, and one path returns for the diskless machine")
	for _, addr := range []string{"10.55.0.1", "10.55.0.2"} {
		s.san.Cut(vmtest.Portal1, addr)
		s.san.Cut(vmtest.Portal2, addr)
	}
	s.second.Say("cannot take it over")
	s.san.Mend(vmtest.Portal2, "10.55.0.2")
	s.goesOn()
	s.heldBy(second, 1)
	s.san.Mend(vmtest.Portal1, "10.55.0.1")
	s.san.Mend(vmtest.Portal2, "10.55.0.1")
	s.san.Mend(vmtest.Portal1, "10.55.0.2")
	m.WaitOutput(m.First, "ssi status", "Nothing is wrong")

	s.step("it loses power")
	s.second.Cut()
	s.heldBy(first, 1)
	s.endCounting()

	s.step("the secret is not public")
	shown, _ := m.First.Run("ssi status; ssi mounts --json; ssi clreg get /sys/secret/iscsi; ssi clreg get /sys/root; cat /proc/[0-9]*/cmdline")
	m.First.Type("ssi poweroff")
	m.First.Off()
	if strings.Contains(shown+m.First.Console().Text()+s.second.Console().Text(), secret) {
		t.Error("the secret is on a console")
	}
	checkImage(t, s.image)
	harness.HostScript(t, t.TempDir(), "debugfs -R 'dump /var/lib/ssi/netboot/initrd.img initrd' "+disk.Path+
		"; zstd -dqc initrd >cpio || :; grep -qa sbin/iscsid cpio; ! grep -qa "+secret+" cpio")
}
