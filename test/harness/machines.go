package harness

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// Machines is a cluster of virtual machines on one network segment.
type Machines struct {
	*vmtest.Net
	T      *testing.T
	Kernel vmtest.Kernel
	Binary string
	Initrd string // the initramfs of machines with a disk
	First  *vmtest.Machine
	// Interfaces, if set, returns further [[interface]] tables for a DirectNode.
	Interfaces func(node int) string

	BootFilesLog string // what `ssi bootfiles` logged when it built the first machine's boot files

	services bool // Site.Services
}

// StartInstalled starts a machine from a Debian disk with ssi as init, and logs in.
func (m *Machines) StartInstalled(name string, n byte, disk vm.Disk, change ...func(*vm.Spec)) *vmtest.Machine {
	m.T.Helper()
	spec := vm.Spec{
		Name: name, Memory: 512, Kernel: m.Kernel.ELF, Initrd: m.Initrd,
		Append: "console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet loglevel=4 " +
			"root=LABEL=ssi-root rootfstype=ext4 init=/sbin/ssi",
		NICs: []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, n}}}, Disks: []vm.Disk{disk},
	}
	for _, f := range change {
		f(&spec)
	}
	on := m.Machine(spec)
	on.Start()
	m.LogIn(on)
	return on
}

// NetbootNode defines a diskless machine that boots from the network.
func (m *Machines) NetbootNode(n int, change ...func(*vm.Spec)) *vmtest.Machine {
	spec := vm.Spec{Name: fmt.Sprintf("node%d", n), Memory: 512, Boot: vm.BootNetwork,
		NICs: []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, byte(n)}}}}
	for _, f := range change {
		f(&spec)
	}
	return m.Machine(spec)
}

// DirectNode defines a machine whose kernel QEMU loads directly, and which joins the existing cluster of a site with
// Direct set. Its last disk holds its state.
func (m *Machines) DirectNode(n int, change ...func(*vm.Spec)) *vmtest.Machine {
	m.T.Helper()
	token := m.LastLine(m.First, fmt.Sprintf("echo $(ssi cluster token --node %d 2>/dev/null)", n))
	state := filepath.Join(m.T.TempDir(), "state")
	testkit.Must(m.T, exec.Command("mkfs.ext4", "-qL", "state", state, "512M").Run())
	return m.NetbootNode(n, append(change, func(s *vm.Spec) {
		s.Boot, s.Kernel, s.Disks = vm.BootKernel, m.Kernel.ELF, append(s.Disks, vm.Disk{Path: state})
		s.Append = "console=ttyS0 rdinit=/sbin/ssi panic=-1 loglevel=4 ssi.console=shell " + s.Append
		s.Initrd = m.DirectInitramfs(n, initramfs.File{Path: "/etc/ssi/join", Data: []byte(token), Mode: 0o600})
	})...)
}

// DirectInitramfs builds the initramfs of node n of a site with Direct set, for m.Kernel, and returns its path.
func (m *Machines) DirectInitramfs(n int, more ...initramfs.File) string {
	m.T.Helper()
	if n == 1 {
		return m.plainInitramfs(more...)
	}
	settings := fmt.Appendf(nil, directConfig, n, m.services)
	if m.Interfaces != nil {
		settings = append(settings, m.Interfaces(n)...)
	}
	return m.plainInitramfs(append(more, initramfs.File{Path: config.Path, Data: settings},
		initramfs.File{Path: "/etc/fstab", Data: []byte("LABEL=state /var/lib/ssi ext4 defaults 0 0\n")})...)
}

// LogIn logs in as root on a machine with a Debian disk.
func (m *Machines) LogIn(on *vmtest.Machine) {
	m.T.Helper()
	on.Say(` login: $`)
	on.Type("root")
	on.Say(`# $`)
}

// OpenShell opens the shell that a diskless node offers on its console.
func (m *Machines) OpenShell(on *vmtest.Machine) {
	m.T.Helper()
	on.Say(`press Enter for a shell of root`)
	on.Type("")
	on.Say(`# $`)
}

// InitCluster makes the first machine node 1 of a new cluster. The timing profile tolerates pauses of seconds,
// because an emulated CPU can wait that long for the host.
func (m *Machines) InitCluster() {
	m.T.Helper()
	m.Must(m.First, "ssi cluster init --name vm --node 1 --profile wan")
	m.WaitState(m.First, 1, "UP")
}

// InitClusterInCFS is like InitCluster, and then logs in again to get a shell in the CFS root.
func (m *Machines) InitClusterInCFS() {
	m.T.Helper()
	m.InitCluster()
	m.WaitOutput(m.First, "test -e "+api.RootMark+" && echo rooted", "rooted")
	m.WaitOutput(m.First, "touch /srv/early", "Read-only file system")
	m.Must(m.First, "touch /etc/ssi/ssi.toml && ssi onnode 1 touch /srv/early")
	m.First.Type("exit") // this login is older than the cluster
	m.LogIn(m.First)
	m.ExpectLine(m.First, RootTypeCommand, "fuse.cfs")
}

// RebootFirst restarts the first machine cleanly and logs in again.
func (m *Machines) RebootFirst() {
	m.T.Helper()
	m.First.Type("ssi reboot")
	m.First.Off()
	m.First.Start()
	m.LogIn(m.First)
}

// Must runs a command on a machine and returns its output. It ends the test if the command fails.
func (m *Machines) Must(on *vmtest.Machine, command string) string {
	m.T.Helper()
	out, status := on.Run(command)
	if status != 0 {
		m.T.Fatalf("%s on %s: status %d: %s", command, on.Name(), status, out)
	}
	return out
}

// LastLine runs a command on a machine and returns the last line of its output.
func (m *Machines) LastLine(on *vmtest.Machine, command string) string {
	m.T.Helper()
	lines := strings.Split(strings.TrimSpace(strings.ReplaceAll(m.Must(on, command), "\r", "")), "\n")
	return lines[len(lines)-1]
}

// Number returns the number that a command prints on the first machine, ignoring kernel messages.
func (m *Machines) Number(command string) float64 {
	m.T.Helper()
	out := m.Must(m.First, command)
	for line := range strings.Lines(out) {
		if f, err := strconv.ParseFloat(strings.TrimSpace(line), 64); err == nil {
			return f
		}
	}
	m.T.Fatalf("%s: no number in %q", command, out)
	return 0
}

// ExpectLine checks that a command prints a line, ignoring other output on the console.
func (m *Machines) ExpectLine(on *vmtest.Machine, command, line string) {
	m.T.Helper()
	if out := m.Must(on, command); !slices.Contains(strings.Split(strings.ReplaceAll(out, "\r", ""), "\n"), line) {
		m.T.Errorf("%s on %s: %q", command, on.Name(), out)
	}
}

// WaitOutput repeats a command on a machine until its output contains text as whole words.
func (m *Machines) WaitOutput(on *vmtest.Machine, command, text string) {
	m.T.Helper()
	ctx, cancel := context.WithTimeout(m.T.Context(), vmtest.Patience)
	defer cancel()
	for {
		out, _ := on.Run(command)
		if regexp.MustCompile(`\b` + regexp.QuoteMeta(text) + `\b`).MatchString(out) { // UP is not NEVERUP
			return
		}
		select {
		case <-ctx.Done():
			m.T.Fatalf("%s: never says %q, but:\n%s", command, text, out)
		case <-time.After(time.Second):
		}
	}
}

// WaitState waits until a machine sees a node in the given state.
func (m *Machines) WaitState(on *vmtest.Machine, node int, state string) {
	m.T.Helper()
	m.WaitOutput(on, fmt.Sprintf("ssi clusternode_getstate %d", node), state)
}

// WaitNetboot waits until the first machine has logged that it serves network boot.
func (m *Machines) WaitNetboot() {
	m.T.Helper()
	testkit.Eventually(m.T, "the first machine boots others", func() bool {
		text := m.First.Console().Text()
		return strings.Count(text, "booting machines") > strings.Count(text, "serve time to booting machines")
	})
}

// WaitNFSRoot waits until programs on a node have the shared NFS root.
func (m *Machines) WaitNFSRoot(node int) {
	m.T.Helper()
	m.WaitOutput(m.First, fmt.Sprintf("ssi onnode %d stat -f -c %%T /", node), "nfs")
}
