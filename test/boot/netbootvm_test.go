package boot_test

import (
	"os"
	"testing"

	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesGeneric: a machine with an e1000, for which Debian's cloud kernel has no
// driver, boots Debian's generic kernel from a first node that runs it, and is UP.
func TestMachinesGeneric(t *testing.T) {
	if os.Getenv("SSI_TEST_GENERIC") == "" {
		t.Skip("skipped: it fetches and boots a kernel of 100 MB; `make test-all AREA=generic` runs it")
	}
	m := harness.StartSite(t, harness.Site{Kernel: vmtest.GenericKernel, Count: 2, Voters: 1})
	m.Must(m.First, "ssi cluster init --name generic --node 1 --profile wan")
	m.WaitState(m.First, 1, "UP")
	m.WaitNetboot()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	second := m.NetbootNode(2, func(s *vm.Spec) { s.NICs[0].Model = "e1000" })
	second.Start()
	m.OpenShell(second)
	m.WaitState(m.First, 2, "UP")
	m.WaitOutput(second, "readlink /sys/class/net/*/device/driver", "e1000")
}
