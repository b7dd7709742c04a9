package vmtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/internal/vm"
)

const (
	debianTime = 10 * time.Minute // to fetch and unpack Debian
	diskTime   = 3 * time.Minute  // to write a file system
	// debianPackages are those that a first node has beside the required ones.
	debianPackages = "bash,procps,psmisc,iproute2,iputils-ping,busybox-static,ipxe,pxelinux,syslinux-common," +
		"systemd-boot-efi,e2fsprogs,kmod,util-linux,login"
)

// Services are packages that make a Debian one whose services run.
const Services = "systemd-sysv,dbus,cron,openssh-server,libpam-systemd,nftables,iptables"

// DebianRoot is the root of a small Debian, as a tar file, which it makes once; more are packages, such as Services,
// or "". The variable SSI_TEST_DEBIAN names another release than Debian 12. It skips the test if that cannot be had.
func DebianRoot(t testing.TB, more string) string {
	t.Helper()
	dir, debian := cacheDir(t, "debian"), cmp.Or(os.Getenv("SSI_TEST_DEBIAN"), "bookworm")
	path, packages := filepath.Join(dir, debian+".tar"), debianPackages
	if more != "" {
		path, packages = filepath.Join(dir, debian+","+more+".tar"), packages+","+more
	}
	ctx, cancel := testContext(t)
	defer cancel()
	held, err := lock(ctx, cacheDir(t, "locks"), "debian")
	if err != nil {
		t.Fatalf("root of Debian: %v", err)
	}
	defer held.Close()
	if _, err := os.Stat(path); err == nil {
		return path
	} else if !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	if os.Geteuid() != 0 {
		t.Skip("skipped: mmdebstrap needs root for device nodes")
	}
	ctx, cancel = context.WithTimeout(ctx, debianTime)
	defer cancel()
	// The name must end in .tar: mmdebstrap goes by it.
	temp := filepath.Join(dir, "new.tar")
	cmd := exec.CommandContext(ctx, "mmdebstrap", "--variant=minbase", "--include="+packages, debian, temp)
	if out, err := cmd.CombinedOutput(); err != nil {
		_ = os.Remove(temp)
		t.Skipf("skipped: no Debian root: %v: %s", err, lastLines(out))
	}
	if err := os.Rename(temp, path); err != nil {
		t.Fatal(err)
	}
	return path
}

// Fetch has the apt of a Debian fetch packages with what they need: machines install them from its cache, for no
// archive is in their network. A group is names with spaces between them that can be installed together.
func Fetch(ctx context.Context, root string, groups ...string) error {
	const resolver = "etc/resolv.conf"
	ctx, cancel := context.WithTimeout(ctx, debianTime)
	defer cancel()
	own, err := os.ReadFile(filepath.Join(root, resolver))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	here, err := os.ReadFile("/" + resolver)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(root, resolver), here, 0o644); err != nil {
		return err
	}
	commands := [][]string{{"update"}}
	for _, g := range groups {
		commands = append(commands, append([]string{"install", "--yes", "--download-only"}, strings.Fields(g)...))
	}
	for _, args := range commands {
		if _, err := run(ctx, "", "chroot",
			append([]string{root, "apt-get", "-q", "-o", "APT::Sandbox::User=root"}, args...)...); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(root, resolver), own, 0o644)
}

// Forget has that apt forget the packages that it has not fetched: each time, an emulated processor would take many
// seconds to go through them.
func Forget(ctx context.Context, root string) error {
	_, err := run(ctx, "", "chroot", root, "sh", "-ec", `cd /var/lib/apt/lists; rm -f *Translation*
for list in *_Packages; do
	awk -v RS= -v ORS='\n\n' -v have=" $(cd /var/cache/apt/archives; echo *)" 'index(have, " " $2 "_")' $list >few
	mv few $list
done`)
	return err
}

func lastLines(b []byte) string {
	const most = 500
	return string(b[max(0, len(b)-most):])
}

// DebianDisk makes a disk with one ext4 file system: the Debian root with the
// kernel and its modules, after change has changed it. more is as for DebianRoot.
func DebianDisk(t testing.TB, k Kernel, more string, change func(root string) error) vm.Disk {
	t.Helper()
	tar := DebianRoot(t, more)
	dir := t.TempDir()
	root, disk := filepath.Join(dir, "root"), filepath.Join(dir, "disk.img")
	ctx, cancel := context.WithTimeout(t.Context(), diskTime)
	defer cancel()
	run := func(name string, args ...string) {
		t.Helper()
		if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", name, err, lastLines(out))
		}
	}
	if err := os.Mkdir(root, 0o755); err != nil {
		t.Fatal(err)
	}
	run("tar", "-C", root, "-xf", tar)
	boot, modules := filepath.Join(root, "boot/vmlinuz-"+k.Version), filepath.Join(root, "lib/modules")
	for _, d := range []string{filepath.Dir(boot), modules} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	run("cp", k.Image, boot)
	// modprobe(8) reads binary files, which the scripts of the package make.
	run("cp", "-a", Made(t, "indexed-"+k.Version, func(_ context.Context, path string) error {
		run("cp", "-a", k.Modules, modules)
		run("chroot", root, "depmod", k.Version)
		return os.Rename(filepath.Join(modules, k.Version), path)
	}), filepath.Join(modules, k.Version))
	if err := change(root); err != nil {
		t.Fatal(err)
	}
	const size = 4 << 30 // it takes what is written
	if err := vm.CreateDisk(disk, size); err != nil {
		t.Fatal(err)
	}
	run("mke2fs", "-q", "-F", "-t", "ext4", "-O", "^metadata_csum,uninit_bg", "-L", "ssi-root", "-d", root, disk)
	// Files get generation numbers, as a kernel would have given them: see "What NFS does not do" in docs/root.md.
	run("sh", "-ec", `seq -f 'sif <%.0f> generation 1' 11 $(($(find "$0" | wc -l) + 11)) | debugfs -wf - "$1"`, root, disk)
	if err := os.RemoveAll(root); err != nil {
		t.Fatal(fmt.Errorf("remove the unpacked root: %w", err))
	}
	return vm.Disk{Path: disk, Format: "raw"}
}
