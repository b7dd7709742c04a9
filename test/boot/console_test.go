package boot_test

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
	"ssi/test/harness"
)

// helper stops and continues the node daemon on request. It must run outside the process space, where its calls do not
// depend on that daemon's seccomp supervisor.
const helper = `(setsid sh -c 'while :; do for s in STOP CONT; do if [ -e /run/$s ]; then for p in /proc/[0-9]*; do ` +
	`[ "$(tr "\0" " " <$p/cmdline)" = "ssi node " ] && kill -$s ${p#/proc/}; done; rm /run/$s; fi; done; sleep 0.2; done' </dev/null >/dev/null 2>&1 &)`

// login logs in on the first machine's console and returns the output before the prompt.
func login(m *harness.Machines) string {
	m.T.Helper()
	m.First.Say(`host1 login: `)
	m.First.Type("root")
	return m.First.Say(`(?s)root\n(.*)# $`)[1]
}

// pairConfig is /etc/ssi/ssi.toml of one of two machines.
const pairConfig = `[machine]
hostname = "host%d"
watchdog = "1m"

[[interface]]
mac = "52:54:00:55:00:%02d"
name = "ic0"
address = ["10.55.0.%d/24"]
role = "interconnect"
`

// newPair starts two machines: the first is Debian on a disk, on whose console root
// logs in without a password; the second has its root in memory and a shell.
func newPair(t *testing.T) (m *harness.Machines, second *vmtest.Machine) {
	t.Helper()
	m = &harness.Machines{Net: vmtest.New(t, 2), T: t, Kernel: vmtest.CloudKernel(t), Binary: vmtest.Binary(t)}
	config := func(n int) []byte { return fmt.Appendf(nil, pairConfig, n, n, n) }
	disk := vmtest.DebianDisk(t, m.Kernel, "", func(root string) error {
		return errors.Join(harness.CopyProgram(m.Binary, filepath.Join(root, "sbin/ssi")), vmtest.PrepareRoot(root, map[string]string{
			"etc/fstab": "LABEL=ssi-root / ext4 defaults 0 1\n", "etc/ssi/ssi.toml": string(config(1)),
		}))
	})
	machine := func(n int, line string, c initramfs.Config, disks ...vm.Disk) *vmtest.Machine {
		initrd := filepath.Join(t.TempDir(), "initrd")
		c.Binary, c.Tree, c.Classes, c.Modules = m.Binary, m.Kernel.Modules, []string{"vm"}, []string{"softdog"}
		if _, err := initramfs.Build(t.Context(), c, initrd); err != nil {
			t.Fatal(err)
		}
		machine := m.Machine(vm.Spec{
			Name: fmt.Sprintf("node%d", n), Memory: 512, Kernel: m.Kernel.ELF, Initrd: initrd,
			Append: "console=ttyS0 rdinit=/sbin/ssi panic=-1 loglevel=4 " + line,
			NICs:   []vm.NIC{{Segment: "ic", MAC: []byte{0x52, 0x54, 0, 0x55, 0, byte(n)}}}, Disks: disks,
		})
		machine.Start()
		return machine
	}
	m.First = machine(1, "root=LABEL=ssi-root rootfstype=ext4 init=/sbin/ssi", initramfs.Config{}, disk)
	second = machine(2, "ssi.console=shell", initramfs.Config{
		Programs: []initramfs.Program{{Source: "/bin/busybox"}},
		Dirs:     []string{"/etc/ssi", "/root", "/tmp", "/var/lib/ssi", "/usr/bin"},
		Files:    []initramfs.File{{Path: "/etc/passwd", Data: []byte("root:x:0:0:root:/root:/bin/sh\n")}, {Path: "/etc/ssi/ssi.toml", Data: config(2)}},
		Links:    []initramfs.Link{{Path: "/bin/sh", Target: "busybox"}, {Path: "/bin/sleep", Target: "busybox"}},
	})
	return m, second
}

// TestMachineConsole: a console login can see and signal the processes of all nodes. If the node daemon hangs, the
// login succeeds with a local view. A shutdown stops the machine's processes and leaves the cluster cleanly.
func TestMachineConsole(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, second := newPair(t)
	for _, machine := range []*vmtest.Machine{m.First, second} { // check the [machine] settings
		machine.Say(`watchdog: 1m0s`)
	}
	login(m)
	m.Must(m.First, helper)
	m.Must(m.First, "ssi cluster init --name vm --node 1 --addr 10.55.0.1:1985 --profile wan")
	m.WaitState(m.First, 1, "UP")
	second.Say(`host2: press Enter for a shell of root`)
	second.Type("")
	second.Say(`# `)
	token := strings.Fields(m.Must(m.First, "ssi cluster token"))[0]
	m.Must(second, "echo "+token+" | ssi cluster join --addr 10.55.0.2:1985 10.55.0.1:1985")
	m.WaitState(m.First, 2, "UP")
	if out := m.Must(m.First, "dmesg"); !strings.Contains(out, "ssi[node]: msg=transition") || !strings.Contains(out, "ssi[mount]: ") && !strings.Contains(out, "ssi[spawn]: ") {
		t.Errorf("the kernel's log has no lines of the roles: %s", out)
	}

	m.Must(second, "(sleep 98765 </dev/null >/dev/null 2>&1 &); (sleep 54321 </dev/null >/dev/null 2>&1 &)")
	if out := m.Must(m.First, "ps ax"); strings.Contains(out, "98765") {
		t.Errorf("a login without the cluster sees it: %s", out)
	}
	m.First.Type("exit")
	if said := login(m); strings.Contains(said, "this machine only") {
		t.Errorf("a login: %s", said)
	}
	m.WaitOutput(m.First, "ps ax", "98765")
	m.WaitOutput(m.First, "ps ax", "54321")
	pid := m.LastLine(m.First, "pgrep -f 'sleep 9876[5]'")
	if out := m.Must(m.First, "cat /proc/"+pid+"/where; tty; ssi onnode 2 ssi clusternode_num; ssi where_pid $$"); !strings.HasPrefix(out, "2\n/dev/ttyS0\n2\n1") {
		t.Errorf("%s", out)
	}
	m.Must(m.First, "kill "+pid)
	m.WaitOutput(m.First, "ps ax | grep -c '[s]leep 98765'", "0")

	// An operator can log in while the daemon hangs.
	m.Must(m.First, "touch /run/STOP; while [ -e /run/STOP ]; do :; done")
	m.First.Type("exit")
	if said := login(m); !strings.Contains(said, "This login sees the processes of this machine only: the node daemon is not ready") {
		t.Errorf("a login while the daemon hangs: %s", said)
	}
	m.Must(m.First, "touch /run/CONT; ps ax")
	m.WaitState(m.First, 1, "UP")
	m.WaitState(second, 1, "UP")

	// At shutdown, processes in the process space are signalled and still see the cluster. Those that ignore the
	// signal are killed. Then the node leaves.
	m.First.Type("exit")
	if said := login(m); strings.Contains(said, "this machine only") {
		t.Errorf("a login after that: %s", said)
	}
	m.Must(m.First, "ls -d /proc/.local")
	m.Must(second, "(sleep 13579 </dev/null >/dev/null 2>&1 &)") // fencing may have killed the earlier sleeps
	m.WaitOutput(m.First, "ps ax", "13579")
	other := m.LastLine(m.First, "pgrep -f 'sleep 1357[9]'")
	m.ExpectLine(m.First, "cat /proc/"+other+"/where", "2")
	m.Must(m.First, `(setsid sh -c 'trap "" TERM; exec sleep 99999' </dev/null >/dev/null 2>&1 &)`)
	m.Must(m.First, `(setsid sh -c 'trap "read -r node </proc/`+other+`/where; echo \$node >/root/ended; exit" TERM; touch /run/ready; sleep 99999 & wait' </dev/null >/dev/null 2>&1 &)`)
	m.Must(m.First, "until [ -e /run/ready ]; do :; done")
	m.First.Type("ssi poweroff")
	m.First.Off()
	m.WaitOutput(second, "ssi cluster history", "orderly shutdown")
	m.WaitState(second, 1, "DOWN")
	disk := m.First.Spec().Disks[0].Path
	if out, err := exec.Command("debugfs", "-R", "cat /root/ended", disk).Output(); err != nil || string(out) != "2\n" {
		t.Errorf("a process of the process space was not told of the end: %v, %q", err, out)
	}
	if text := m.First.Console().Text(); strings.Contains(text, "shutdown:") || strings.Contains(text, "Kernel panic") {
		t.Errorf("the end was not clean:\n%s", m.First.Console().Tail(20))
	}
}
