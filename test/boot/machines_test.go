package test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// firstConfig is /etc/ssi/ssi.toml of a first node that boots others.
const firstConfig = `name = "first"
max_voters = %d
root = %q
tunnel = %v

[[interface]]
mac = "52:54:00:55:00:01"
name = "ic0"
address = ["10.55.0.1/24"]
mtu = 9000
role = "interconnect"

[machine]
services = %v

[netboot]
enable = true
range = "10.55.0.100-10.55.0.199"
unknown = "wait"
cmdline = "console=ttyS0 ssi.console=shell ` + vm.Emulated + `"
`

// machines is a cluster of machines on one segment.
type machines struct {
	*vmtest.Net
	t      *testing.T
	kernel vmtest.Kernel
	binary string
	initrd string // of machines with a disk
	first  *vmtest.Machine

	services bool // as of their site
}

// newMachines starts the first node: Debian on a disk, and ssi as its init. voters
// is how many nodes vote at most: a cluster of two votes does not outlive either.
func newMachines(t *testing.T, count, voters int) *machines {
	t.Helper()
	return newMachinesOf(t, site{count: count, voters: voters})
}

// site is what machines are like.
type site struct {
	count, voters int
	kernel        func(testing.TB) vmtest.Kernel // nil: vmtest.CloudKernel
	root          string                         // in ssi.toml; "": config.RootLocal
	services      bool                           // those of Debian run
	udev          bool                           // it is there: Debian's own init needs it
	python        bool                           // it is there
	open          bool                           // the traffic of the root is not encrypted
	packages      []string                       // that apt has fetched, to be installed
	settings      string                         // more of ssi.toml, before its tables
	files         map[string]string              // in the root of the first machine: programs
	more          string                         // packages that are installed, with commas
	prepare       func(root string) error        // changes that root, if it is not nil
	direct        bool                           // see directNode
}

func newMachinesOf(t *testing.T, s site) *machines {
	t.Helper()
	m, disk := newSite(t, s)
	m.first = m.installed("first", 1, disk)
	return m
}

// newSite makes the disk of the first machine, and starts nothing.
func newSite(t *testing.T, s site) (m *machines, disk vm.Disk) {
	t.Helper()
	if s.kernel == nil {
		s.kernel = vmtest.CloudKernel
	}
	packages := ""
	if s.services || s.python {
		packages = vmtest.Services
	}
	if s.udev {
		packages += ",udev"
	}
	if s.python {
		packages += ",python3"
	}
	packages = strings.Trim(packages+","+s.more, ",")
	m = &machines{Net: vmtest.New(t, s.count), t: t, kernel: s.kernel(t), binary: vmtest.Binary(t), services: s.services}
	disk = vmtest.DebianDisk(t, m.kernel, packages, func(dir string) error {
		if err := vmtest.PrepareRoot(dir, map[string]string{
			"etc/ssi/ssi.toml": s.settings + "\n" + fmt.Sprintf(firstConfig, s.voters, cmp.Or(s.root, config.RootLocal), !s.open, s.services),
			"etc/hostname":     "first\n", "etc/machine-id": "0123456789abcdef0123456789abcdef\n",
			"etc/fstab": "LABEL=ssi-root / ext4 defaults 0 1\n",
		}); err != nil {
			return err
		}
		if err := errors.Join(put(m.binary, filepath.Join(dir, "sbin/ssi")), unpackage(dir)); err != nil {
			return err
		}
		for name, text := range s.files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
				return err
			}
		}
		if s.prepare != nil {
			if err := s.prepare(dir); err != nil {
				return err
			}
		}
		if s.root != "" { // its machines have a BIOS: nobody makes an image for others
			if err := os.Remove(filepath.Join(dir, "usr/lib/systemd/boot/efi/linuxx64.efi.stub")); err != nil {
				return err
			}
		}
		if len(s.packages) > 0 {
			if err := vmtest.Fetch(t.Context(), dir, s.packages...); err != nil {
				return err
			}
		}
		if len(s.packages) > 0 && os.Getenv("SSI_BENCH") == "" {
			if err := vmtest.Forget(t.Context(), dir); err != nil {
				return err
			}
		}
		if s.direct {
			return withoutNetboot(dir)
		}
		return makeBootFiles(t.Context(), dir, m.kernel)
	})
	if s.direct {
		m.initrd = m.plainInitramfs()
	} else {
		m.bootWith(m.kernel)
	}
	return m, disk
}

// bootWith has the machines with a disk start a kernel from now on.
func (m *machines) bootWith(k vmtest.Kernel) {
	m.t.Helper()
	m.kernel, m.initrd = k, filepath.Join(m.t.TempDir(), "first.img")
	if _, err := initramfs.Build(m.t.Context(), initramfs.Config{Binary: m.binary, Tree: k.Modules, Classes: []string{"vm"}}, m.initrd); err != nil {
		m.t.Fatal(err)
	}
}

// installed starts a machine whose disk has Debian with ssi as its init, and logs in there.
func (m *machines) installed(name string, n byte, disk vm.Disk, change ...func(*vm.Spec)) *vmtest.Machine {
	m.t.Helper()
	spec := vm.Spec{
		Name: name, Memory: 512, Kernel: m.kernel.ELF, Initrd: m.initrd,
		Append: "console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet loglevel=4 root=LABEL=ssi-root rootfstype=ext4 init=/sbin/ssi",
		NICs:   []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, n}}}, Disks: []vm.Disk{disk},
	}
	for _, f := range change {
		f(&spec)
	}
	on := m.Machine(spec)
	on.Start()
	m.logIn(on)
	return on
}

// logIn waits for the login of a machine that has Debian on its disk.
func (m *machines) logIn(on *vmtest.Machine) {
	m.t.Helper()
	on.Say(` login: $`)
	on.Type("root")
	on.Say(`# $`)
}

// found makes the first machine node 1 of a cluster that stands pauses of seconds: so long may an emulated processor wait
// for one of this computer.
func (m *machines) found() {
	m.t.Helper()
	m.run(m.first, "ssi cluster init --name vm --node 1 --profile wan")
	m.sees(m.first, 1, "UP")
}

// boots waits until the first machine has said that it boots others. That may be among the output of a command.
func (m *machines) boots() {
	m.t.Helper()
	testkit.Eventually(m.t, "the first machine boots others", func() bool {
		return strings.Contains(m.first.Console().Text(), "booting machines")
	})
}

// makeBootFiles has ssi make what the first node boots others from, in its root
// directory. There it finds that this was done, and does not do it on its emulated
// processor; the initramfs of a hardware class it makes itself.
func makeBootFiles(ctx context.Context, root string, kernel vmtest.Kernel) error {
	config := filepath.Join(root, "etc/ssi/ssi.toml")
	text, err := os.ReadFile(config)
	if err != nil {
		return err
	}
	// Its kernel is not that of this computer.
	if err := os.WriteFile(config, fmt.Appendf(text, "kernel = %q\n", kernel.Version), 0o644); err != nil {
		return err
	}
	// What files are made of is known by its time, of which mke2fs keeps the seconds.
	modules := filepath.Join("lib/modules", kernel.Version)
	for _, name := range []string{"sbin/ssi", "bin/bash", "bin/busybox", "boot/vmlinuz-" + kernel.Version, modules, modules + "/modules.dep"} {
		path := filepath.Join(root, name)
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		if err := os.Chtimes(path, time.Time{}, info.ModTime().Truncate(time.Second)); err != nil {
			return err
		}
	}
	// It needs a /proc to know its name.
	out, err := exec.CommandContext(ctx, "unshare", "--fork", "--pid", "--mount-proc", "--root="+root, "/sbin/ssi", "bootfiles").CombinedOutput()
	if err != nil {
		return fmt.Errorf("ssi bootfiles: %w: %s", err, out)
	}
	return os.WriteFile(config, text, 0o644)
}

// put copies a program.
func put(from, to string) error {
	b, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, b, 0o755)
}

// node describes a machine without a disk that boots from the network.
func (m *machines) node(n int, change ...func(*vm.Spec)) *vmtest.Machine {
	spec := vm.Spec{Name: fmt.Sprintf("node%d", n), Memory: 512, Boot: vm.BootNetwork,
		NICs: []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, byte(n)}}}}
	for _, f := range change {
		f(&spec)
	}
	return m.Machine(spec)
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

// until repeats a command on a machine until its output has a text.
func (m *machines) until(on *vmtest.Machine, command, text string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), vmtest.Patience)
	defer cancel()
	for {
		out, _ := on.Run(command)
		if regexp.MustCompile(`\b` + regexp.QuoteMeta(text) + `\b`).MatchString(out) { // UP is not NEVERUP
			return
		}
		select {
		case <-ctx.Done():
			m.t.Fatalf("%s: never says %q, but:\n%s", command, text, out)
		case <-time.After(time.Second):
		}
	}
}

// shell waits for the shell that a diskless node offers on its console.
func (m *machines) shell(on *vmtest.Machine) {
	m.t.Helper()
	on.Say(`press Enter for a shell of root`)
	on.Type("")
	on.Say(`# $`)
}

// run runs a command on a machine, which must succeed.
func (m *machines) run(on *vmtest.Machine, command string) string {
	m.t.Helper()
	out, status := on.Run(command)
	if status != 0 {
		m.t.Fatalf("%s on %s: status %d: %s", command, on.Name(), status, out)
	}
	return out
}

// prints runs a command that prints one line, beside what the daemon says on the
// same console.
func (m *machines) prints(on *vmtest.Machine, command, line string) {
	m.t.Helper()
	if out := m.run(on, command); !slices.Contains(strings.Split(strings.ReplaceAll(out, "\r", ""), "\n"), line) {
		m.t.Errorf("%s on %s: %q", command, on.Name(), out)
	}
}

// sees waits until a machine sees a node UP, or in another state.
func (m *machines) sees(on *vmtest.Machine, node int, state string) {
	m.t.Helper()
	m.until(on, fmt.Sprintf("ssi clusternode_getstate %d", node), state)
}

// TestMachines: a Debian machine with ssi as its init boots machines that are
// switched on, with nothing but their MAC addresses, by BIOS and by UEFI; their power
// is cut; and when that of the first one is cut, another one boots machines, and one
// that was just booting goes on.
func TestMachines(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	if err := vm.Available(vm.UEFI); err != nil {
		t.Skipf("skipped: %v", err)
	}
	m := newMachines(t, 4, 3)
	m.found()
	m.boots()
	// The first node makes the initramfs of a hardware class while it boots machines.
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2 --class vm")
	// The daemon is killed: its next life boots machines again.
	m.run(m.first, `for p in /proc/[0-9]*; do [ "$(tr '\0' ' ' <$p/cmdline)" = "ssi node " ] && kill -9 ${p#/proc/} && echo killed; done | grep killed`)
	m.until(m.first, "cat /proc/net/udp", "0043") // port 67; that of the killed one closed with it

	second, third := m.node(2), m.node(3, uefiHTTP, twoNetworks)
	second.Start()
	m.shell(second)
	m.sees(m.first, 2, "UP")
	m.prints(m.first, "ssi onnode 2 clusternode_num", "2")
	m.prints(second, "onnode 1 cat /etc/hostname", "first")

	// A machine that nobody knows waits until it is approved. Its image has the same
	// command line for all: it finds out by itself which interface is that of the cluster.
	third.Start()
	m.shell(third)
	m.until(m.first, "ssi node ls", "52:54:00:55:00:03")
	m.run(m.first, "ssi node approve 52:54:00:55:00:03 --node 3")
	m.sees(m.first, 3, "UP")

	// Its power is cut, and it comes back. With three votes one may be missing.
	m.until(m.first, "ssi cluster | grep -c voter", "3")
	second.Cut()
	m.sees(m.first, 2, "DOWN")
	second.Start()
	m.shell(second)
	m.sees(m.first, 2, "UP")
	m.sees(second, 3, "UP")
	m.until(m.first, "ssi cluster | grep -c voter", "3")

	// The first one goes: another one holds init. A machine that waits to be approved
	// finds it, and a new one boots from it.
	m.until(second, "ls /var/lib/ssi/netboot", "linuxx64.efi.stub")
	m.until(third, "ls /var/lib/ssi/netboot", "linuxx64.efi.stub")
	m.until(m.first, "dmesg | grep class=vm", "own initramfs")
	fourth := m.node(4, uefi)
	fourth.Start()
	m.until(m.first, "ssi node ls", "52:54:00:55:00:04")
	fourth.Say("ssi node approve 52:54:00:55:00:04")
	m.first.Cut()
	cut := time.Now()
	m.sees(second, 1, "DOWN")
	t.Logf("power cut to DOWN: %v", time.Since(cut).Round(time.Second/10))
	fourth.Say(`boots machines at http://10\.55\.0\.\d+:8067 now, no more at http://10\.55\.0\.1:8067`)
	t.Logf("power cut to a machine that found the new init: %v", time.Since(cut).Round(time.Second/10))
	m.run(second, "ssi node approve 52:54:00:55:00:04 --node 4")
	m.sees(second, 4, "UP")
	m.run(second, "ssi addnode 52:54:00:55:00:05 --node 5")
	fifth := m.node(5)
	fifth.Start()
	m.shell(fifth)
	m.sees(second, 5, "UP")
	m.prints(third, "onnode 5 clusternode_num", "5")
}
