package boot_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"ssi/cfs/drbd"
	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesDLMDetour: a mirror keeps both legs and DLM its locks while the first interconnect is down.
func TestMachinesDLMDetour(t *testing.T) {
	t.Parallel()
	needDLM(t)
	testkit.Program(t, drbd.Setup)
	second := harness.SecondInterconnect()
	leg := func(s *vm.Spec) { s.Disks = append([]vm.Disk{{Path: harness.BlankImage(t, 32<<20)}}, s.Disks...) }
	m, disk := harness.NewSite(t, harness.Site{Kernel: vmtest.GenericKernel, Root: config.RootCFS, Count: 2, Voters: 1, Direct: true,
		ExtraPackages: "libdlm-dev,lvm2-lockd,ocfs2-tools,drbd-utils",
		Settings:      `storage = [{dir = "/srv/d", kind = "mirror", servers = [1, 2], devices = ["/dev/vda", "/dev/vda"]}]`,
		Prepare: func(root string) error {
			return errors.Join(buildModes(root), second.Configure(root), os.Mkdir(filepath.Join(root, "srv/d"), 0o755))
		}})
	m.First, m.Interfaces = m.StartInstalled("first", 1, disk, leg, second.Card(1)), second.Table
	m.Must(m.First, "dmesg -n 1")
	m.InitClusterInCFS()
	m.DirectNode(2, leg, second.Card(2)).Start()
	m.WaitOutput(m.First, "ssi mounts", "in sync")
	m.Must(m.First, "mkfs.ext4 -q /dev/drbd100 && mount /dev/drbd100 /srv/d")
	m.WaitOutput(m.First, "ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	m.WaitOutput(m.First, "ssi onall ls /dev/misc/dlm-control | grep -c dlm-control", "2")
	m.Must(m.First, "modes wait && ssi onnode 2 modes hold")
	transition := m.LastLine(m.First, "ssi cluster -v | grep transition:")
	works := func() {
		t.Helper()
		m.ExpectLine(m.First, "modes try", compatible)
		m.ExpectLine(m.First, "ssi onnode 2 modes try", compatible)
		m.Must(m.First, "ssi onnode 2 dd if=/dev/urandom of=/srv/d/file bs=64k count=8 conv=fsync")
		m.WaitOutput(m.First, "ssi mounts", "in sync")
	}

	works()
	m.FailFirstInterconnect()
	works()
	m.RepairFirstInterconnect()
	works()
	m.ExpectLine(m.First, "ssi cluster -v | grep transition:", transition)
	t.Log("resyncs, including the first: " + m.LastLine(m.First, "dmesg | grep -c 'Began resync'"))
}
