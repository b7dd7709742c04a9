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

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// expectUnsupported checks that doctor names a problem, and that install does so before its first change.
func expectUnsupported(m *harness.Machines, on *vmtest.Machine, ssi, name, text string) {
	m.T.Helper()
	m.Must(on, fmt.Sprintf("%s doctor | grep -E '^missing +platform +%s .*%s'", ssi, name, text))
	first := fmt.Sprintf("head -n 1 /tmp/said | grep '^warning: unsupported %s: .*%s'", name, text)
	m.Must(on, ssi+" install --no-cluster --dry-run >/tmp/said && ! test -e /sbin/ssi && "+first)
	m.Must(on, ssi+" install --no-cluster >/tmp/said && test -x /sbin/ssi && "+first)
}

// armInitramfs runs in a directory that has ssi. Its argument is the root with busybox.
const armInitramfs = `mkdir -p bin boot dev etc proc run sbin sys tmp usr var/lib
cp "$0"/bin/busybox bin
echo 12 >etc/debian_version
touch boot/$(basename "$0"/boot/vmlinuz-*)
cat >init <<END
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs run /run
exec sh
END
chmod +x init
find . | busybox cpio -o -H newc >../initrd`

// TestMachineARM64: on arm64, doctor and install say what does not work.
func TestMachineARM64(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	testkit.Program(t, "mmdebstrap")
	if err := vm.Available(vm.ARM64); err != nil {
		t.Skipf("skipped: %v", err)
	}
	debian := vmtest.Made(t, "arm64-kernel", func(ctx context.Context, path string) error {
		out, err := exec.CommandContext(ctx, "mmdebstrap", "--quiet", "--variant=extract", "--architectures=arm64",
			"--include=busybox-static,linux-image-6.12-cloud-arm64", "bookworm", path).CombinedOutput()
		if err != nil {
			return fmt.Errorf("mmdebstrap: %w: %s", err, out)
		}
		return nil
	})
	kernels, err := filepath.Glob(debian + "/boot/vmlinuz-*")
	if len(kernels) != 1 {
		t.Fatalf("kernels: %q, %v", kernels, err)
	}
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-ldflags", "-s -w", "-o", dir+"/root/ssi", "ssi")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH=arm64")
	pack := exec.CommandContext(t.Context(), "sh", "-ec", armInitramfs, debian)
	pack.Dir = dir + "/root"
	for _, cmd := range []*exec.Cmd{build, pack} {
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", cmd.Path, err, out)
		}
	}
	m := &harness.Machines{Net: vmtest.New(t, 1), T: t}
	on := m.Machine(vm.Spec{Name: "arm", Firmware: vm.ARM64, Memory: 1024, Kernel: kernels[0], Initrd: dir + "/initrd",
		Append: "console=ttyAMA0 quiet panic=-1"})
	on.Start()
	on.Say(`# `)
	m.ExpectLine(on, "uname -m", "aarch64")
	expectUnsupported(m, on, "/ssi", "processor", "on arm64, signals.* cannot migrate")
}

// unlabelledExtras are removed from the image, because an emulated processor relabels only about 30 files a second.
const unlabelledExtras = "/usr/share/[a-c]* /usr/share/doc /usr/share/[e-o]* /usr/share/perl* /usr/share/selinux* /usr/share/[t-z]* " +
	"/usr/lib/python* /usr/lib/*/gconv /usr/lib/*/perl* /usr/lib/modules/*/kernel /var/lib/selinux /var/lib/dpkg /var/cache/*"

// TestMachineSELinux: with SELinux enforcing, doctor and install say what does not work. Files that are replaced under
// ssi lose their labels, and the distribution's next boot restores them.
func TestMachineSELinux(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := &harness.Machines{Net: vmtest.New(t, 1), T: t, Binary: vmtest.Binary(t)}
	m.UseKernel(vmtest.CloudKernel(t))
	disk := vmtest.DebianDisk(t, m.Kernel, "systemd-sysv,dbus,udev,selinux-basics,selinux-policy-default", func(root string) error {
		err := errors.Join(harness.CopyProgram(m.Binary, root+"/opt/ssi"), vmtest.PrepareRoot(root, map[string]string{
			"etc/fstab": "/dev/vda / ext4 defaults 0 1\n", "etc/selinux/config": "SELINUX=enforcing\nSELINUXTYPE=default\n",
			"etc/machine-id": "0123456789abcdef0123456789abcdef\n"}))
		if out, failed := exec.Command("unshare", "--fork", "--pid", "--mount-proc", "--root="+root, "sh", "-ec", "rm -rf /.autorelabel "+unlabelledExtras+"; "+
			"setfiles -m -e /proc /etc/selinux/default/contexts/files/file_contexts /").CombinedOutput(); failed != nil {
			return fmt.Errorf("setfiles: %w: %.1000s", failed, out)
		}
		return err
	})
	machine := func(name, init string) *vmtest.Machine {
		return m.Machine(vm.Spec{Name: name, Memory: 768, Kernel: m.Kernel.ELF, Initrd: m.Initrd, Disks: []vm.Disk{disk},
			Append: "console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet loglevel=4 root=/dev/vda rootfstype=ext4 security=selinux init=" + init})
	}
	debian, ssi := machine("debian", "/sbin/init"), machine("ssi", "/sbin/ssi")
	labelled := func() bool {
		out, err := exec.Command("debugfs", "-R", "ea_list /etc/shadow", disk.Path).CombinedOutput()
		testkit.Must(t, err)
		return strings.Contains(string(out), "shadow_t")
	}
	debian.Start()
	m.LogIn(debian)
	m.ExpectLine(debian, "getenforce", "Enforcing")
	expectUnsupported(m, debian, "/opt/ssi", "SELinux", "it is enforcing, but ssi as init loads no policy")
	debian.Type("/sbin/poweroff")
	debian.Off()
	if !labelled() {
		t.Fatal("/etc/shadow has no label")
	}

	ssi.Start()
	m.LogIn(ssi)
	m.Must(ssi, "useradd ann && ssi doctor | grep -E '^warn +platform +SELinux .*no policy is loaded'")
	ssi.Type("ssi poweroff")
	ssi.Off()
	if labelled() {
		t.Error("/etc/shadow was replaced without a policy, but has a label")
	}

	debian.Start()
	debian.Say("policy relabel is required")
	ctx, cancel := context.WithTimeout(t.Context(), workTime)
	defer cancel()
	testkit.Must(t, debian.Wait(ctx)) // it reboots after the relabel
	debian.Start()
	m.LogIn(debian)
	m.ExpectLine(debian, "echo $(getenforce; stat -c %C /etc/shadow)", "Enforcing system_u:object_r:shadow_t:s0")
}
