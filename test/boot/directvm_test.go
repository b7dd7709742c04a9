package test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"ssi/cfs"
	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// A direct site has no booting from the network: to compress, fetch and unpack an initramfs takes most of the processor
// time of a boot. Its nodes join by a token, keep their state on a disk, and take the shared root as any other does.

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

// withoutNetboot changes the root of the first machine.
func withoutNetboot(root string) error {
	path := filepath.Join(root, config.Path)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strings.Replace(string(text), "[netboot]\nenable = true", "[netboot]", 1)), 0o644)
}

func (m *machines) plainInitramfs(files ...initramfs.File) string {
	m.t.Helper()
	const busybox = "/bin/busybox"
	path := filepath.Join(m.t.TempDir(), "initrd")
	modules, paths := cfs.StorageNeeds([]config.Storage{{Kind: config.StorageMirror}})
	programs := []initramfs.Program{{Source: busybox}}
	for _, p := range paths {
		if _, err := os.Stat(p); err == nil { // else the tests of mirrors are skipped
			programs = append(programs, initramfs.Program{Source: p})
		}
	}
	_, err := initramfs.Build(m.t.Context(), initramfs.Config{Binary: m.binary, Tree: m.kernel.Modules, Plain: true,
		Classes: []string{"vm"}, Modules: append(modules, cfs.Modules(config.RootCFS)...), Programs: programs,
		Links: []initramfs.Link{{Path: "/bin/sh", Target: busybox}, {Path: "/sbin/modprobe", Target: busybox}},
		Dirs:  []string{"/etc/ssi", "/root", "/tmp", "/var/lib/ssi"}, Files: files}, path)
	testkit.Must(m.t, err)
	return path
}

// directNode describes a node of a direct site whose cluster is founded. The disk with its state is its last one.
func (m *machines) directNode(n int, change ...func(*vm.Spec)) *vmtest.Machine {
	m.t.Helper()
	token := m.word(m.first, fmt.Sprintf("echo $(ssi cluster token --node %d 2>/dev/null)", n))
	state := filepath.Join(m.t.TempDir(), "state")
	testkit.Must(m.t, exec.Command("mkfs.ext4", "-qL", "state", state, "512M").Run())
	return m.node(n, append(change, func(s *vm.Spec) {
		s.Boot, s.Kernel, s.Disks = vm.BootKernel, m.kernel.ELF, append(s.Disks, vm.Disk{Path: state})
		s.Append = "console=ttyS0 rdinit=/sbin/ssi panic=-1 loglevel=4 ssi.console=shell"
		s.Initrd = m.plainInitramfs(
			initramfs.File{Path: config.Path, Data: fmt.Appendf(nil, directConfig, n, m.services)},
			initramfs.File{Path: "/etc/ssi/join", Data: []byte(token), Mode: 0o600},
			initramfs.File{Path: "/etc/fstab", Data: []byte("LABEL=state /var/lib/ssi ext4 defaults 0 0\n")})
	})...)
}
