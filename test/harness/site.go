package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/cfs"
	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// Site describes a cluster of virtual machines.
type Site struct {
	Count, Voters int
	Kernel        func(testing.TB) vmtest.Kernel // default vmtest.CloudKernel
	Root          string                         // the root key of ssi.toml; default config.RootLocal
	Services      bool                           // run Debian's services
	Udev          bool                           // install udev, which Debian's own init needs
	Python        bool                           // install Python
	Unencrypted   bool                           // do not encrypt the shared root's traffic
	Packages      []string                       // packages to download, for the test to install
	Settings      string                         // extra top-level keys of ssi.toml
	Files         map[string]string              // executables for the first machine's root, by path
	ExtraPackages string                         // comma-separated packages to install
	Prepare       func(root string) error        // if not nil, edits the first machine's root

	// Direct disables network boot, because compressing, fetching and unpacking the initramfs takes most of the CPU
	// time of a boot. Nodes come from DirectNode, join with a token, and mount the shared root as usual.
	Direct bool
}

// firstConfig is the format of ssi.toml for a first node that boots the others.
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

// directConfig is the format of ssi.toml for a node from DirectNode.
const directConfig = `name = "node%[1]d"
[[interface]]
mac = "52:54:00:55:00:%02[1]x"
name = "ic0"
address = ["10.55.0.%[1]d/24"]
mtu = 9000
role = "interconnect"
[machine]
services = %[2]t
`

// StartSite starts the first machine of a site and logs in.
func StartSite(t *testing.T, s Site) *Machines {
	t.Helper()
	m, disk := NewSite(t, s)
	m.First = m.StartInstalled("first", 1, disk)
	return m
}

// NewSite creates the network of a site and the disk of its first machine, but starts nothing.
func NewSite(t *testing.T, s Site) (m *Machines, disk vm.Disk) {
	t.Helper()
	if s.Kernel == nil {
		s.Kernel = vmtest.CloudKernel
	}
	packages := ""
	if s.Services || s.Python {
		packages = vmtest.Services
	}
	if s.Udev {
		packages += ",udev"
	}
	if s.Python {
		packages += ",python3"
	}
	packages = strings.Trim(packages+","+s.ExtraPackages, ",")
	m = &Machines{Net: vmtest.New(t, s.Count), T: t, Kernel: s.Kernel(t), Binary: vmtest.Binary(t),
		services: s.Services}
	disk = vmtest.DebianDisk(t, m.Kernel, packages, func(dir string) error {
		if err := vmtest.PrepareRoot(dir, map[string]string{
			"etc/ssi/ssi.toml": s.Settings + "\n" + fmt.Sprintf(firstConfig, s.Voters,
				cmp.Or(s.Root, config.RootLocal), !s.Unencrypted, s.Services),
			"etc/hostname": "first\n", "etc/machine-id": "0123456789abcdef0123456789abcdef\n",
			"etc/fstab": "LABEL=ssi-root / ext4 defaults 0 1\n",
		}); err != nil {
			return err
		}
		err := errors.Join(CopyProgram(m.Binary, filepath.Join(dir, "sbin/ssi")), InstallPackaging(dir))
		if err != nil {
			return err
		}
		for name, text := range s.Files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
				return err
			}
		}
		if s.Prepare != nil {
			if err := s.Prepare(dir); err != nil {
				return err
			}
		}
		if s.Root != "" { // these machines have a BIOS, so save building a UEFI image
			if err := os.Remove(filepath.Join(dir, "usr/lib/systemd/boot/efi/linuxx64.efi.stub")); err != nil {
				return err
			}
		}
		if len(s.Packages) > 0 {
			if err := vmtest.Fetch(t.Context(), dir, s.Packages...); err != nil {
				return err
			}
		}
		if len(s.Packages) > 0 && os.Getenv("SSI_BENCH") == "" {
			if err := vmtest.Forget(t.Context(), dir); err != nil {
				return err
			}
		}
		if s.Direct {
			return disableNetboot(dir)
		}
		m.BootFilesLog, err = makeBootFiles(t.Context(), dir, m.Kernel)
		return err
	})
	if s.Direct {
		m.Initrd = m.plainInitramfs()
	} else {
		m.UseKernel(m.Kernel)
	}
	return m, disk
}

// disableNetboot disables network boot in the root of the first machine.
func disableNetboot(root string) error {
	path := filepath.Join(root, config.Path)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strings.Replace(string(text), "[netboot]\nenable = true", "[netboot]", 1)), 0o644)
}

// makeBootFiles builds the network boot files in the first machine's root, which saves building them on its emulated
// CPU. The machine still builds the initramfs of a hardware class itself.
func makeBootFiles(ctx context.Context, root string, kernel vmtest.Kernel) (log string, err error) {
	config := filepath.Join(root, "etc/ssi/ssi.toml")
	text, err := os.ReadFile(config)
	if err != nil {
		return "", err
	}
	// The machine's kernel differs from the host's.
	if err := os.WriteFile(config, fmt.Appendf(text, "kernel = %q\n", kernel.Version), 0o644); err != nil {
		return "", err
	}
	// ssi detects changed inputs by their modification times, which mke2fs truncates to seconds.
	modules := filepath.Join("lib/modules", kernel.Version)
	for _, name := range []string{"sbin/ssi", "bin/bash", "bin/busybox",
		"boot/vmlinuz-" + kernel.Version, modules, modules + "/modules.dep"} {
		path := filepath.Join(root, name)
		info, err := os.Stat(path)
		if err != nil {
			return "", err
		}
		if err := os.Chtimes(path, time.Time{}, info.ModTime().Truncate(time.Second)); err != nil {
			return "", err
		}
	}
	// ssi needs /proc to find its own executable.
	out, err := exec.CommandContext(ctx, "unshare", "--fork", "--pid", "--mount-proc", "--root="+root,
		"/sbin/ssi", "bootfiles").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("ssi bootfiles: %w: %s", err, out)
	}
	return string(out), os.WriteFile(config, text, 0o644)
}

// UseKernel selects the kernel for machines with a disk that start from now on.
func (m *Machines) UseKernel(k vmtest.Kernel) {
	m.T.Helper()
	m.Kernel, m.Initrd = k, filepath.Join(m.T.TempDir(), "first.img")
	if _, err := initramfs.Build(m.T.Context(),
		initramfs.Config{Binary: m.Binary, Tree: k.Modules, Classes: []string{"vm"}}, m.Initrd); err != nil {
		m.T.Fatal(err)
	}
}

// plainInitramfs builds an initramfs with busybox, the storage modules and the given files, and returns its path.
func (m *Machines) plainInitramfs(files ...initramfs.File) string {
	m.T.Helper()
	const busybox = "/bin/busybox"
	path := filepath.Join(m.T.TempDir(), "initrd")
	modules, paths := cfs.StorageNeeds([]config.Storage{{Kind: config.StorageMirror}})
	programs := []initramfs.Program{{Source: busybox}}
	for _, p := range paths {
		if _, err := os.Stat(p); err == nil { // without the program, the mirror tests are skipped
			programs = append(programs, initramfs.Program{Source: p})
		}
	}
	_, err := initramfs.Build(m.T.Context(), initramfs.Config{Binary: m.Binary, Tree: m.Kernel.Modules, Plain: true,
		Classes: []string{"vm"}, Modules: append(modules, cfs.Modules(config.RootCFS)...), Programs: programs,
		Links: []initramfs.Link{{Path: "/bin/sh", Target: busybox}, {Path: "/sbin/modprobe", Target: busybox}},
		Dirs:  []string{"/etc/ssi", "/root", "/tmp", "/var/lib/ssi"}, Files: files}, path)
	testkit.Must(m.T, err)
	return path
}
