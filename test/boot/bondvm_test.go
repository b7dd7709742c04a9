package boot_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
	"ssi/test/harness"
)

// bondConfig is /etc/ssi/ssi.toml for a machine with two bonded interconnects. One bond uses a switch. The other uses
// direct cables, because the emulated switch does not support LACP.
const bondConfig = `name = "bonded%[1]d"
max_voters = 1
log_level = "error"

[[interface]]
name = "ic0"
address = ["10.56.0.%[1]d/24"]
role = "interconnect"
[interface.bond]
miimon = 50
members = ["52:54:00:56:0%[1]d:00", "52:54:00:56:0%[1]d:01"]

[[interface]]
name = "ic1"
address = ["10.57.0.%[1]d/24"]
role = "interconnect"
[interface.bond]
mode = "802.3ad"
miimon = 50
members = ["52:54:00:56:0%[1]d:02", "52:54:00:56:0%[1]d:03"]
`

// bonded is a cluster of two machines without disks.
type bonded struct {
	*harness.Machines
	nodes [2]*vmtest.Machine
}

func newBonded(t *testing.T) *bonded {
	t.Helper()
	b := &bonded{Machines: &harness.Machines{Net: vmtest.New(t, 2), T: t}}
	const busybox = "/bin/busybox"
	utilities, err := exec.CommandContext(t.Context(), busybox, "--list").Output()
	if err != nil {
		t.Skipf("skipped: without busybox the machines have no shell: apt-get install busybox-static (%v)", err)
	}
	b.Kernel, b.Binary = vmtest.CloudKernel(t), vmtest.Binary(t)
	for i := range b.nodes {
		c := initramfs.Config{
			Binary: b.Binary, Tree: b.Kernel.Modules, Classes: []string{"vm"},
			Dirs:     []string{"/etc/ssi", "/root", "/tmp", "/var/lib/ssi", "/bin", "/usr/bin", "/usr/sbin"},
			Programs: []initramfs.Program{{Source: busybox}},
			Files: []initramfs.File{
				{Path: "/etc/ssi/ssi.toml", Data: fmt.Appendf(nil, bondConfig, i+1)},
				{Path: "/etc/passwd", Data: []byte("root:x:0:0:root:/root:/bin/sh\n")},
				{Path: "/etc/group", Data: []byte("root:x:0:\ntty:x:5:\n")},
			},
			Links: []initramfs.Link{{Path: "/usr/bin/ssi", Target: "/sbin/ssi"}},
		}
		for name := range strings.FieldsSeq(string(utilities)) {
			if name != "busybox" && !strings.Contains(name, "/") {
				c.Links = append(c.Links, initramfs.Link{Path: "/bin/" + name, Target: "busybox"})
			}
		}
		image := filepath.Join(t.TempDir(), "initrd")
		if _, err := initramfs.Build(t.Context(), c, image); err != nil {
			t.Fatal(err)
		}
		spec := vm.Spec{
			Name: fmt.Sprintf("bonded%d", i+1), Memory: 384, Kernel: b.Kernel.ELF, Initrd: image,
			Append: "console=ttyS0 rdinit=/sbin/ssi panic=-1 quiet loglevel=4 ssi.console=shell",
			// 802.3ad works between ports that know their speed and are full duplex.
			Extra: []string{"-global", "virtio-net-pci.speed=1000", "-global", "virtio-net-pci.duplex=full"},
		}
		for nic, segment := range []string{"ic", "ic", "cable0", "cable1"} {
			spec.NICs = append(spec.NICs, vm.NIC{Segment: segment, MAC: net.HardwareAddr{0x52, 0x54, 0, 0x56, byte(i + 1), byte(nic)}})
		}
		b.nodes[i] = b.Machine(spec)
	}
	b.found()
	return b
}

// found starts both machines and creates the cluster.
func (b *bonded) found() {
	b.T.Helper()
	for _, m := range b.nodes {
		m.Start()
	}
	for _, m := range b.nodes {
		b.OpenShell(m)
	}
	for _, m := range b.nodes {
		b.await(m, "ip addr show dev ic0 2>/dev/null | grep -q 10.56 && ip addr show dev ic1 2>/dev/null | grep -q 10.57")
	}
	first, second := b.nodes[0], b.nodes[1]
	b.Must(first, "ssi cluster init --name bonds --node 1")
	b.WaitState(first, 1, "UP")
	token := regexp.MustCompile(`ssi1-\S+`).FindString(b.Must(first, "ssi cluster token"))
	b.Must(second, "(umask 077; echo "+token+" 10.56.0.1 >/etc/ssi/join)")
	b.WaitState(first, 2, "UP")
	b.WaitState(second, 1, "UP")
}

// await waits in the shell of a machine for a condition.
func (b *bonded) await(on *vmtest.Machine, condition string) {
	b.T.Helper()
	b.Must(on, "until "+condition+"; do sleep 0.1; done")
}

// moves waits until the stream has echoed the given number of additional bytes.
func (b *bonded) moves(bytes int) {
	b.T.Helper()
	b.Must(b.nodes[0], fmt.Sprintf(`n=$(($(wc -c </tmp/back)+%d)); until [ $(wc -c </tmp/back) -ge $n ]; do sleep 0.1; done`, bytes))
}

// begin starts a stream and watches both machines. check stops the stream, and verifies that it is intact and that the
// cluster was undisturbed.
func (b *bonded) begin() (check func()) {
	b.T.Helper()
	b.Must(b.nodes[0], "rm -f /tmp/stop /tmp/status /tmp/back")
	b.stream()
	first, second := b.quiet(b.nodes[0]), b.quiet(b.nodes[1])
	return func() {
		b.T.Helper()
		first()
		second()
		b.stop()
	}
}

// stream begins to send bytes to node 2 and back, until stop.
func (b *bonded) stream() {
	b.T.Helper()
	b.Must(b.nodes[0], `({ while [ ! -e /tmp/stop ]; do head -c 16384 /dev/urandom; usleep 20000; done | tee /tmp/sent | ssi onnode 2 cat >/tmp/back; echo $? >/tmp/status; } &)`)
	b.await(b.nodes[0], `[ -s /tmp/back ]`)
	b.moves(1 << 16)
}

// stop ends the stream and compares what was sent with what came back.
func (b *bonded) stop() {
	b.T.Helper()
	b.Must(b.nodes[0], `touch /tmp/stop; until [ -s /tmp/status ]; do sleep 0.1; done`)
	if out := b.Must(b.nodes[0], `cat /tmp/status; sha256sum </tmp/sent; sha256sum </tmp/back`); !regexp.MustCompile(`^0\s+(\w{64})\s+-\s+(\w{64})\s+-\s*$`).MatchString(out) {
		b.T.Errorf("the stream ended with %q", out)
	} else if w := strings.Fields(out); w[1] != w[3] {
		b.T.Errorf("what came back is not what was sent:\n%s", out)
	}
	b.T.Log("bytes each way: " + strings.TrimSpace(b.Must(b.nodes[0], "wc -c </tmp/sent")))
}

// transition returns the number of the latest membership transition.
func (b *bonded) transition(on *vmtest.Machine) string {
	b.T.Helper()
	return regexp.MustCompile(`transition: +\d+`).FindString(b.Must(on, "ssi cluster -v"))
}

// quiet begins to watch a machine; the function that it returns checks that nothing happened
// to the cluster since.
func (b *bonded) quiet(on *vmtest.Machine) (check func()) {
	b.T.Helper()
	b.Must(on, "(ssi cluster events </dev/null >/tmp/events 2>&1 &)")
	before := b.transition(on)
	if before == "" {
		b.T.Fatalf("%s: no transition", on.Name())
	}
	return func() {
		b.T.Helper()
		if after := b.transition(on); after != before {
			b.T.Errorf("%s: before %s, after %s", on.Name(), before, after)
		}
		if events := b.Must(on, "cat /tmp/events"); strings.TrimSpace(events) != "" {
			b.T.Errorf("%s: node suspected or fenced:\n%s", on.Name(), events)
		}
	}
}

// active returns the last address byte of the bond's active NIC.
func (b *bonded) active(on *vmtest.Machine) int {
	b.T.Helper()
	mac := b.Must(on, "cat /sys/class/net/$(cat /sys/class/net/ic0/bonding/active_slave)/bonding_slave/perm_hwaddr")
	var nic int
	if _, err := fmt.Sscanf(strings.TrimSpace(mac), "52:54:00:56:01:%x", &nic); err != nil {
		b.T.Fatalf("active member %q: %v", mac, err)
	}
	return nic
}

// TestBondOfMachines: each cable of the interconnect's bond is pulled in turn. No node is suspected, and a stream
// stays intact. When the whole bond fails, the cluster uses the second interconnect, where the test is repeated with
// 802.3ad.
func TestBondOfMachines(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	b := newBonded(t)
	first, second := b.nodes[0], b.nodes[1]
	check := b.begin()
	for range 2 {
		nic := b.active(first)
		first.Link(nic, false)
		b.await(first, fmt.Sprintf(`! grep -q :0%d$ /sys/class/net/$(cat /sys/class/net/ic0/bonding/active_slave)/bonding_slave/perm_hwaddr`, nic))
		b.moves(1 << 18)
		first.Link(nic, true)
		b.await(first, `[ "$(cat /sys/class/net/eth?/bonding_slave/mii_status | grep -c up)" = 4 ]`)
	}
	check()
	b.WaitOutput(second, "ssi cluster -v | grep -c 'interconnect, active-backup over eth'", "2")
	b.WaitOutput(second, "ssi onnode 2 cat /proc/cluster/events", "of ic0: no carrier")

	b.cable(0, false)
	b.cable(1, false)
	b.await(first, `ssi onnode 2 true 2>/dev/null`)
	b.WaitState(first, 2, "UP")

	for i, m := range b.nodes { // the first addresses are reached through the second interconnect
		b.await(m, fmt.Sprintf(`ping -c 1 -W 1 10.56.0.%d >/dev/null`, 2-i))
	}
	b.works(2)
	check = b.begin()
	for _, nic := range []int{2, 3} {
		b.cable(nic, false)
		b.works(1)
		b.moves(1 << 18)
		b.cable(nic, true)
		b.works(2)
	}
	check()
}

// works waits until the given number of 802.3ad ports collect and distribute at both ends. 0x3f is the state of a
// fully working port (IEEE 802.1AX, 6.4.2.3).
func (b *bonded) works(ports int) {
	b.T.Helper()
	for _, m := range b.nodes {
		b.await(m, fmt.Sprintf(`[ "$(cd /sys/class/net/ic1; for p in lower_*/bonding_slave; do cat $p/mii_status $p/ad_actor_oper_port_state $p/ad_partner_oper_port_state | tr '\n' ' '; echo; done | grep -c 'up 63 63')" = %d ]`, ports))
	}
}

// cable pulls a cable between the two machines or puts it back: both see it at
// once.
func (b *bonded) cable(nic int, up bool) {
	b.T.Helper()
	ctx, cancel := context.WithTimeout(b.T.Context(), vmtest.Patience)
	defer cancel()
	var errs [2]error
	var wg sync.WaitGroup
	for i, m := range b.nodes {
		wg.Go(func() { errs[i] = m.SetLink(ctx, nic, up) })
	}
	wg.Wait()
	testkit.Must(b.T, errors.Join(errs[:]...))
}
