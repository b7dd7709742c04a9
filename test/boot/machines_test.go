package boot_test

import (
	"testing"
	"time"

	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// newMachines starts the first node: Debian on a disk, with ssi as init. voters limits the number of voters, because a
// cluster with two voters cannot survive the loss of either.
func newMachines(t *testing.T, count, voters int) *harness.Machines {
	t.Helper()
	return harness.StartSite(t, harness.Site{Count: count, Voters: voters})
}

// uefi boots by the PXE of UEFI.
func uefi(s *vm.Spec) { s.Firmware, s.NoROM = vm.UEFI, true }

// uefiHTTP boots by the HTTP boot of UEFI, with its PXE switched off.
func uefiHTTP(s *vm.Spec) {
	uefi(s)
	for _, v := range []string{"IPv4", "IPv6"} {
		s.Extra = append(s.Extra, "-fw_cfg", "name=opt/org.tianocore/"+v+"PXESupport,string=n")
	}
}

// twoNetworks adds a network that has a DHCP server and a router, which leads
// nowhere.
func twoNetworks(s *vm.Spec) {
	s.Extra = append(s.Extra, "-netdev", "user,id=other,restrict=on,ipv6=off", "-device", "virtio-net-pci,netdev=other,romfile=")
}

// TestMachines: a Debian machine with ssi as init boots BIOS and UEFI machines, given only their MAC addresses. They
// recover from power cuts. When the first machine loses power, another takes over as boot server, and a boot in
// progress completes.
func TestMachines(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	if err := vm.Available(vm.UEFI); err != nil {
		t.Skipf("skipped: %v", err)
	}
	m := newMachines(t, 4, 3)
	m.InitCluster()
	m.WaitNetboot()
	// The first node makes the initramfs of a hardware class while it boots machines.
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2 --class vm")
	// Network boot works again after the daemon is killed and restarted.
	m.Must(m.First, `for p in /proc/[0-9]*; do [ "$(tr '\0' ' ' <$p/cmdline)" = "ssi node " ] && kill -9 ${p#/proc/} && echo killed; done | grep killed`)
	m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67; the killed daemon's socket is closed

	second, third := m.NetbootNode(2), m.NetbootNode(3, uefiHTTP, twoNetworks)
	second.Start()
	m.OpenShell(second)
	m.WaitState(m.First, 2, "UP")
	m.ExpectLine(m.First, "ssi onnode 2 clusternode_num", "2")
	m.ExpectLine(second, "onnode 1 cat /etc/hostname", "first")

	// An unknown machine waits for approval. All machines get the same command line from the image, so it must detect
	// the cluster's interface itself.
	third.Start()
	m.OpenShell(third)
	m.WaitOutput(m.First, "ssi node ls", "52:54:00:55:00:03")
	m.Must(m.First, "ssi node approve 52:54:00:55:00:03 --node 3")
	m.WaitState(m.First, 3, "UP")

	// The machine rejoins after a power cut. Three voters tolerate the loss of one.
	m.WaitOutput(m.First, "ssi cluster | grep -c voter", "3")
	second.Cut()
	m.WaitState(m.First, 2, "DOWN")
	second.Start()
	m.OpenShell(second)
	m.WaitState(m.First, 2, "UP")
	m.WaitState(second, 3, "UP")
	m.WaitOutput(m.First, "ssi cluster | grep -c voter", "3")

	// A rolling reboot uses kexec: a reset would end this machine. It gets its current kernel parameters.
	m.Must(m.First, "ssi chnode 2 --args chosen=later && ssi reboot --rolling --node 2")
	m.OpenShell(second)
	m.ExpectLine(second, "grep -o 'chosen=later BOOTIF=.*' /proc/cmdline", "chosen=later BOOTIF=01-52-54-00-55-00-02")

	// The first node fails. A machine that awaits approval finds the new leader, and a new machine boots from it.
	m.WaitOutput(second, "ls /var/lib/ssi/netboot", "linuxx64.efi.stub")
	m.WaitOutput(third, "ls /var/lib/ssi/netboot", "linuxx64.efi.stub")
	m.WaitOutput(m.First, "dmesg | grep class=vm", "own initramfs")
	fourth := m.NetbootNode(4, uefi)
	fourth.Start()
	m.WaitOutput(m.First, "ssi node ls", "52:54:00:55:00:04")
	fourth.Say("ssi node approve 52:54:00:55:00:04")
	m.First.Cut()
	cut := time.Now()
	m.WaitState(second, 1, "DOWN")
	t.Logf("power cut to DOWN: %v", time.Since(cut).Round(time.Second/10))
	fourth.Say(`switching to the boot server at http://10\.55\.0\.\d+:8067, which replaces http://10\.55\.0\.1:8067`)
	t.Logf("power cut to a machine that found the new init: %v", time.Since(cut).Round(time.Second/10))
	m.Must(second, "ssi node approve 52:54:00:55:00:04 --node 4")
	m.WaitState(second, 4, "UP")
	m.Must(second, "ssi addnode 52:54:00:55:00:05 --node 5")
	fifth := m.NetbootNode(5)
	fifth.Start()
	m.OpenShell(fifth)
	m.WaitState(second, 5, "UP")
	m.ExpectLine(third, "onnode 5 clusternode_num", "5")
}
