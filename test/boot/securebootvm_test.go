package boot_test

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesSecureBoot: diskless machines boot Debian's generic kernel with the signed shim and GRUB, whether Secure
// Boot is on or off, and get their firmware.
func TestMachinesSecureBoot(t *testing.T) {
	if os.Getenv("SSI_TEST_GENERIC") == "" {
		t.Skip("skipped: it fetches and boots a kernel of 100 MB; `make test-all AREA=generic` runs it")
	}
	vmtest.Long(t)
	const firmware = "/lib/firmware/bnx2/bnx2-mips-09-6.2.1b.fw"
	m, disk := harness.NewSite(t, harness.Site{Kernel: vmtest.GenericKernel, Root: config.RootCFS, Count: 2, Voters: 1,
		ExtraPackages: "shim-signed,grub-efi-amd64-signed", Files: map[string]string{"srv/tour": tourScript},
		Prepare: func(root string) error {
			return vmtest.PrepareRoot(root, map[string]string{firmware: "firmware\n", "lib/firmware/intel-ucode/06-55-04": "microcode\n"})
		}})
	if lacking := regexp.MustCompile(`lack the firmware.*`).FindString(m.BootFilesLog); !strings.Contains(lacking, "bnx2x") ||
		regexp.MustCompile(`\bbnx2\b`).MatchString(lacking) {
		t.Errorf("the warning must name bnx2x, but not bnx2: %s", m.BootFilesLog)
	}
	m.First = m.StartInstalled("first", 1, disk)
	m.InitClusterInCFS()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.Must(m.First, "ssi addnode 52:54:00:55:00:03 --node 3")
	m.WaitOutput(m.First, "cat /proc/net/udp", "0043") // port 67
	start := func(n int, firmware vm.Firmware) *vmtest.Machine {
		on := m.NetbootNode(n, func(s *vm.Spec) {
			s.Firmware, s.NoROM, s.Memory = firmware, true, 1024
		})
		on.Start()
		on.Say(`Fetching Netboot Image grubx64.efi`)
		ctx, cancel := context.WithTimeout(t.Context(), workTime)
		defer cancel()
		_, err := on.Expect(ctx, `msg=serving`)
		testkit.Must(t, err)
		return on
	}

	second := start(2, vm.SecureBoot)
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.Must(m.First, "dmesg -n 1; ssi onnode 2 dmesg | grep 'locked down from EFI Secure Boot'")
	m.Must(m.First, `ssi onnode 2 grep -F 'BOOTIF=52:54:00:55:00:02' /proc/cmdline`)
	m.Must(m.First, `echo $(ssi onnode 2 ssi localview sh -c 'cd /proc/1/root; cat .`+firmware+` kernel/x86/microcode/GenuineIntel.bin') | grep -x "firmware microcode"`)
	m.ExpectLine(m.First, "/srv/tour", "answer on 2, answer on 1, done")
	second.Cut()

	start(3, vm.UEFI)
	m.WaitState(m.First, 3, "UP")
	m.Must(m.First, "! ssi onnode 3 ssi doctor | grep lockdown")
}
