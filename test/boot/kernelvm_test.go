package boot_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// The mirror's second server never starts, which saves a resync on emulated processors.
const mirroredRoot = `profile = "wan"
storage = [{dir = "/", kind = "mirror", servers = [1, 9], devices = ["/dev/vdc", "/dev/vdc"]}]`

const takenConfig = `name = "node2"
root = "taken"
[[interface]]
mac = "52:54:00:55:00:02"
name = "ic0"
address = ["10.55.0.2/24"]
mtu = 9000
role = "interconnect"
`

const kernelPackages = harness.GRUBPackages + ",drbd-utils"

// upgradeSite is a cluster with a machine that boots with GRUB.
type upgradeSite struct {
	*harness.Machines
	old, new string // kernel releases
	loader   vm.Disk
	began    time.Time
}

func newUpgradeSite(t *testing.T) *upgradeSite {
	return &upgradeSite{Machines: &harness.Machines{T: t}, old: vmtest.OlderKernel(t).Version, new: vmtest.CloudKernel(t).Version,
		loader: vm.Disk{Path: filepath.Join(t.TempDir(), "loader")}, began: time.Now()}
}

func (s *upgradeSite) step(what string) {
	s.T.Helper()
	s.T.Log(time.Since(s.began).Round(time.Second), what)
}

// install runs `ssi install` in an unpacked root, and makes that bootable.
func (s *upgradeSite) install(root, binary string, kernel vmtest.Kernel) error {
	if err := harness.InstallGRUB(s.T.Context(), root, kernel, s.loader); err != nil {
		return err
	}
	out, err := exec.Command(binary, "install", "--root", root, "--default", "--name", "vm", "--addr", "10.55.0.1:1985").CombinedOutput()
	if err != nil {
		return fmt.Errorf("ssi install: %w: %s", err, out)
	}
	return nil
}

func (s *upgradeSite) machine(name string, n byte, disks ...vm.Disk) *vmtest.Machine {
	return s.Machine(vm.Spec{Name: name, Memory: 1024, Boot: vm.BootDisk, NoROM: true, Disks: append([]vm.Disk{s.loader}, disks...),
		NICs: []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, n}}}})
}

// await repeats a command on the first machine until it prints text. It is for work that takes minutes.
func (s *upgradeSite) await(command, text string) {
	s.T.Helper()
	for end := time.Now().Add(workTime); ; {
		out, _ := s.First.Run(command)
		if strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			return
		} else if time.Now().After(end) {
			s.T.Fatalf("%s: never says %q, but:\n%s", command, text, out)
		}
		<-time.After(10 * time.Second)
	}
}

// kernels waits for the running, next and fallback kernels of a node.
func (s *upgradeSite) kernels(node string, columns ...string) {
	s.T.Helper()
	s.await("ssi kernel", node+" "+strings.Join(columns, " "))
}

// restart cuts the power of a node and starts it again.
func (s *upgradeSite) restart(on *vmtest.Machine, n int) {
	s.T.Helper()
	on.Cut()
	s.WaitState(s.First, n, "DOWN")
	on.Start()
}

// TestMachinesKernelUpgrade: with the root on a mirror, a kernel that apt installs reaches the first machine's disk
// and a diskless machine, which gets the previous kernel after two failures.
func TestMachinesKernelUpgrade(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	older, newer, binary := vmtest.OlderKernel(t), vmtest.CloudKernel(t), vmtest.Binary(t)
	deb, err := os.ReadFile(newer.Package(t))
	testkit.Must(t, err)
	s := newUpgradeSite(t)
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Count: 2, Voters: 1,
		Kernel: vmtest.OlderKernel, ExtraPackages: kernelPackages, Settings: mirroredRoot,
		Files:   map[string]string{"srv/kernel.deb": string(deb)},
		Prepare: func(root string) error { return s.install(root, binary, older) }})
	s.Machines = m
	s.step("the first machine copies its root")
	m.First = s.machine("first", 1, disk, vm.Disk{Path: harness.BlankImage(t, 2<<30)})
	m.First.Start()
	ctx, cancel := context.WithTimeout(t.Context(), workTime)
	defer cancel()
	_, err = m.First.Expect(ctx, ` login: $`)
	testkit.Must(t, err)
	m.First.Type("root")
	m.First.Say(`# $`)
	m.Must(m.First, "dmesg -n 1")
	s.await("ssi onnode 1 findmnt -no SOURCE /", "cfs-root")
	m.First.Type("exit") // this login may be older than the root
	m.LogIn(m.First)
	s.kernels("first", s.old, s.old, "-")

	s.step("apt installs a kernel")
	begins(m, m.First, aptInstall+"/srv/kernel.deb")
	ends(m, m.First)
	said := strings.Join(strings.Fields(m.Must(m.First, "cat /tmp/said")), " ")
	if want := fmt.Sprintf("first %s %s %[1]s", s.old, s.new); !strings.Contains(said, want) {
		t.Fatalf("apt did not print %q: %s", want, said)
	}
	m.Must(m.First, "apt-config dump APT::NeverAutoRemove | tr -d '\\\\' | grep -F linux-image-"+s.old)

	s.step("a diskless machine boots it")
	s.netboot()
}

// netboot has a diskless machine fail twice with the new kernel, fall back, and succeed after a retry.
func (s *upgradeSite) netboot() {
	s.Must(s.First, "ssi addnode 52:54:00:55:00:03 --node 3 --args ssi.capable=false")
	third := s.NetbootNode(3)
	for range 2 {
		third.Start()
		third.Say(`initrd\.img.*\bok\n`)
		third.Cut()
	}
	third.Start()
	s.kernels("node3", s.old, s.new, "(network)")
	s.await("ssi status", "kernel "+s.new+" did not start on 52:54:00:55:00:03")
	s.Must(s.First, "ssi kernel --retry")
	s.restart(third, 3)
	s.kernels("node3", s.new, s.new, "(network)")
	s.await("ssi onnode 3 sh -c 'tc qdisc add dev lo root netem && echo loaded $?'", "loaded 0") // from the shared root
}

// TestMachinesKernelCatchUp: a machine that was down during an upgrade gets the kernel, despite a full disk, a power cut
// during the copy and a failed first boot. It returns to its old kernel when apt removes the new one.
func TestMachinesKernelCatchUp(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	s, older, deb := newUpgradeSite(t), vmtest.OlderKernel(t), vmtest.CloudKernel(t).Package(t)
	s.Machines = harness.StartSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Direct: true, Count: 2, Voters: 1,
		ExtraPackages: kernelPackages, Prepare: func(root string) error {
			out, err := exec.Command("sh", "-ec", `cp "$1" "$0/srv/kernel.deb"; INITRD=No chroot "$0" dpkg -i /srv/kernel.deb`, root, deb).CombinedOutput()
			if err != nil {
				return fmt.Errorf("install the kernel: %w: %s", err, out)
			}
			return nil
		}})
	s.InitClusterInCFS()
	s.Must(s.First, "dmesg -n 1")
	token := s.LastLine(s.First, "echo $(ssi cluster token --node 2 2>/dev/null)")
	disk := vmtest.DebianDisk(t, older, kernelPackages, func(root string) error {
		err := errors.Join(vmtest.PrepareRoot(root, map[string]string{config.Path: takenConfig, "etc/ssi/join": token,
			"etc/fstab": "LABEL=ssi-root / ext4 defaults 0 1\n"}), os.Chmod(root+"/etc/ssi/join", 0o600), s.install(root, s.Binary, older))
		return errors.Join(err, os.RemoveAll(root+"/var/lib/ssi"), // the cluster that it founded
			os.Mkdir(root+"/var/lib/ssi", 0o700), os.WriteFile(root+"/var/lib/ssi/filler", nil, 0o600))
	})
	harness.HostScript(t, filepath.Dir(disk.Path), `free=$(dumpe2fs -h disk.img | sed -n 's/^Free blocks: *//p')
debugfs -w -R "fallocate /var/lib/ssi/filler 0 $((free - 75000))" disk.img`)

	s.step("the second machine starts with a full disk")
	second := s.machine("node2", 2, disk)
	second.Start()
	s.await("ssi kernel", "of the boot disk has")
	s.kernels("node2", s.old, s.old, "-")

	s.step("it loses power during the copy")
	s.Must(s.First, "ssi onnode 2 rm /var/lib/ssi/filler; (ssi kernel --update </dev/null >/dev/null 2>&1 &)")
	s.Must(s.First, `ssi onnode 2 sh -c 'until grep -q stale /var/lib/ssi/kernels.json; do sleep 1; done; sleep 5; sync -f /var/lib/ssi'`)
	s.restart(second, 2)
	s.kernels("node2", s.old, s.new, s.old)

	s.step("the new kernel fails once")
	s.restart(second, 2)
	second.Say(`Trying Linux (?s:.*)ssi-root: `) // the initramfs checks the root
	s.restart(second, 2)
	s.await("ssi kernel", "kernel "+s.new+" did not start, so this machine has returned to "+s.old)
	s.kernels("node2", s.old, s.old, "-")

	s.step("it starts after a retry, by kexec") // a reset would end the machine
	s.Must(s.First, "ssi kernel --retry")
	begins(s.Machines, s.First, "ssi reboot --rolling --node 2")
	ends(s.Machines, s.First)
	s.kernels("node2", s.new, s.new, s.old)
	s.Must(s.First, "ssi onnode 2 ip link add d0 type dummy")

	s.step("apt removes it")
	begins(s.Machines, s.First, "DEBIAN_FRONTEND=noninteractive apt-get purge -y linux-image-"+s.new+" && ssi kernel --update")
	ends(s.Machines, s.First)
	s.kernels("node2", s.new, s.old, s.new)
	s.restart(second, 2)
	s.kernels("node2", s.old, s.old, "-")
	s.Must(s.First, `ssi onnode 2 ssi localview sh -c 'cd /proc/1/root && ls boot lib/modules && cat boot/grub/grub.cfg' >/tmp/disk`)
	s.Must(s.First, "grep -qF "+s.old+" /tmp/disk && ! grep -F "+s.new+" /tmp/disk")
}
