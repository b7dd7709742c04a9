package storage_test

import (
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

const hostID, nvmeDisk = "/etc/nvme/hostid", "/dev/nvme0n1"

func (s *sanSite) connect(n int) {
	s.T.Helper()
	s.on(n, "modprobe nvme-tcp; nvme connect -t tcp -s 4420 -a "+vmtest.Portal1+" -n "+vmtest.SANSubsystem)
	s.waitOn(n, "test -b "+nvmeDisk+" && echo connected", "connected")
}

// reservedBy waits until the only registrant is node n, by the host ID of its file. nvme(1) omits some zeros.
func (s *sanSite) reservedBy(n int) {
	s.T.Helper()
	s.waitOn(1, `echo is $(nvme resv-report -e `+nvmeDisk+` | sed -nE "s/^ *(rtype|regctl|hostid) *: *//p" | tr -d 0)`,
		"is 3 1 "+s.on(n, "tr -d 0- <"+hostID))
}

// TestMachineNVMe: the only server of an NVMe disk takes it back after a power cut, although it is still registered.
func TestMachineNVMe(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	s := &sanSite{image: harness.BlankImage(t, 128<<20), began: time.Now()}
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Direct: true, Count: 2, Voters: 1,
		ExtraPackages: "nvme-cli", Settings: sharedTable})
	s.Machines, s.san = m, m.NVMe("ic", s.image)
	m.First = m.StartInstalled("first", 1, disk)
	m.InitClusterInCFS()
	s.connect(1)
	s.on(1, "mkfs.ext4 -q "+nvmeDisk+"; mkdir /srv/d; mount "+nvmeDisk+" /srv/d")
	s.reservedBy(1)
	s.waitOn(1, "ssi clreg get "+api.KeyMounts, "tenure")
	s.on(1, "echo before >/srv/d/file; sync")

	s.step("power cut")
	m.First.Cut()
	m.First.Start()
	m.LogIn(m.First)
	m.WaitState(m.First, 1, "UP")
	s.connect(1)
	s.waitOn(1, "timeout 10 cat /srv/d/file", "before")
	s.on(1, "echo after >>/srv/d/file; sync /srv/d/file")
	s.reservedBy(1)
	m.Must(m.First, "umount /srv/d")
	s.waitOn(1, "nvme resv-report -e "+nvmeDisk+` | tr -d " "`, "regctl:0")
	harness.ExpectOnDisk(t, s.image, "file", "before\nafter\n")
}
