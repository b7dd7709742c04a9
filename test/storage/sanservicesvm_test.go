package storage_test

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// fewerServices saves the emulated processors the start of services that have nothing to do with disks.
func fewerServices(root string) error {
	return exec.Command("sh", "-ec", `cd "$0/etc/systemd/system"; rm -f multi-user.target.wants/ssh* multi-user.target.wants/cron* \
multi-user.target.wants/e2scrub* timers.target.wants/[ade]*; ln -s /dev/null systemd-logind.service`, root).Run()
}

// waitBooted waits until the first machine has started its services. It asks seldom, because the processor is busy.
func (s *sanSite) waitBooted() {
	s.T.Helper()
	s.waitOn(1, "sleep 10; test -S /run/dbus/system_bus_socket && echo bus", "bus")
	s.waitOn(1, "sleep 10; systemctl is-system-running | sed s/degraded/running/", "running")
}

// TestMachineStorageServices: systemd runs the services for the hardware of a machine. The only server of a disk follows
// changes of its sessions. At shutdown, the services leave the disk alone until the node has unmounted it.
func TestMachineStorageServices(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	s := &sanSite{image: harness.BlankImage(t, 128<<20), began: time.Now()}
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Services: true, Unencrypted: true, Direct: true, Count: 2, Voters: 1,
		ExtraPackages: strings.TrimPrefix(sanPackages, vmtest.Services+","), Settings: sharedTable, Prepare: fewerServices,
		Files: map[string]string{"usr/local/bin/count": syncedCounting}})
	s.Machines, s.san = m, m.ISCSI("ic", s.image)
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { // what smartd and irqbalance ask of a machine
		s.Memory, s.CPU, s.CPUs = 1024, "qemu64,-hypervisor", 2
		s.Disks = append(s.Disks, vm.Disk{Path: harness.BlankImage(t, 1<<20), Model: "ide-hd"})
	})
	m.Must(m.First, "dmesg -n 1")
	m.InitClusterInCFS()
	s.waitBooted()

	s.step("the services")
	s.waitOn(1, "echo $(systemctl is-active multipathd smartmontools irqbalance fstrim.timer)", "active active active active")
	if got := s.on(1, "systemctl start fstrim; echo $(systemctl show -P ConditionResult,Result fstrim | sort)"); got != "success yes" {
		t.Errorf("the result and the condition of fstrim: %s", got)
	}

	s.waitOn(1, `journalctl -o cat -u fstrim | sed -n "s|^/: .* trimmed$|root trimmed|p"`, "root trimmed")

	s.step("the disk")
	s.firstLogIn()
	s.on(1, "systemctl start open-iscsi; mkdir /srv/d; mkfs.ext4 -q "+multipathMap+" 120M; mount "+multipathMap+" /srv/d")
	first := s.initiator(1)
	s.heldBy(first, 1)
	s.startCounting()

	s.step("the only server logs in again")
	s.on(1, "iscsiadm -m node --logoutall=all")
	s.logIn(1, vmtest.Portal1, 1)
	s.goesOn()
	s.logIn(1, vmtest.Portal2, 2)
	s.heldBy(first, 2)
	s.goesOn() // the map uses both paths

	s.step("two sessions are in one portal group")
	s.on(1, "iscsiadm -m node -p "+vmtest.Portal2+" --logout")
	s.logIn(1, vmtest.Portal1B, 2)
	s.waitOn(1, "for d in $(lsblk -snrpo NAME "+multipathMap+"); do dd if=/dev/zero of=$d bs=4K count=1 seek=32767 oflag=direct; done 2>&1 | "+
		`grep -c "1+0 records out" | sed s/$/writes/`, "3writes") // after the file system
	s.endCounting()

	s.step("shutdown")
	s.on(1, `printf "[Unit]\nDefaultDependencies=no\nBefore=open-iscsi.service\nConflicts=shutdown.target\n[Service]\n`+
		`RemainAfterExit=yes\nExecStop=/bin/cp /etc/hostname /srv/d/last\n" >/run/systemd/system/last.service; systemctl start last`)
	m.First.Type("ssi poweroff")
	m.First.Off()
	harness.ExpectUnmounted(t, s.image)
	harness.ExpectOnDisk(t, s.image, "last", "first")
}
