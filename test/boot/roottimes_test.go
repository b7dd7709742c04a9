package boot_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestRootTimes compares machines that use the shared root with the machine that has it on disk, and with the same
// Debian under its own init. Run it with `make bench AREA=vm`.
func TestRootTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootNFS, Services: true, Udev: true, Count: 2, Voters: 1, Packages: []string{"nginx"}})
	began := time.Now()
	plain := m.StartInstalled("plain", 9, vm.Disk{Path: vmtest.Overlay(t, disk.Path), Format: "qcow2"}, func(s *vm.Spec) {
		s.Append = strings.ReplaceAll(s.Append, " init=/sbin/ssi", " init=/lib/systemd/systemd")
	})
	peer := time.Since(began)
	t.Logf("under Debian's own init, without firmware and boot loader: login after %v", peer.Round(100*time.Millisecond))
	plain.Cut()

	m.First = m.StartInstalled("first", 1, disk)
	m.Must(m.First, "ssi cluster init --name vm --node 1")
	m.WaitState(m.First, 1, "UP")
	m.WaitNetboot()
	m.WaitOutput(m.First, "systemctl is-system-running", "running")
	second := m.NetbootNode(2)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	began = time.Now()
	second.Start()
	m.WaitNFSRoot(2)
	one := time.Since(began)
	t.Logf("power-on to programs in the shared root: %v, %.2fx", one.Round(100*time.Millisecond), float64(one)/float64(peer))
	m.OpenShell(second)
	m.WaitOutput(second, "systemctl is-system-running --wait", "running")
	t.Logf("power-on to all its services: %v", time.Since(began).Round(time.Second))
	t.Logf("memory in use: %s MB", m.LastLine(second, "free -m | awk '/^Mem:/ {print $3}'"))

	const install, purge = aptInstall + "nginx", "apt-get purge -y --auto-remove nginx nginx-common >/dev/null 2>&1"
	m.Must(m.First, "apt-get install --simulate nginx") // both have read apt's files before
	m.Must(second, "apt-get install --simulate nginx")
	near := took(m, m.First, install)
	m.Must(m.First, purge)
	far := took(m, second, install)
	t.Logf("apt-get install nginx: node 2 %v, node 1 %v, %.1fx", far, near, float64(far)/float64(near))
	m.ExpectLine(second, "systemctl is-active nginx", "active")

	m.Must(second, "stat /srv")
	m.Must(m.First, "touch /srv/file")
	seen := took(m, second, "until [ -e /srv/file ]; do sleep 0.1; done")
	m.Must(m.First, "echo more >>/srv/file")
	t.Logf("a new file is seen after %v, its size by stat after %v", seen, took(m, second, "until [ -s /srv/file ]; do sleep 0.1; done"))

	m.First.Type("ssi poweroff")
	m.First.Off()
	start := time.Now()
	m.First.Start()
	m.First.Say(`first login: `)
	t.Logf("the first node, power-on to login: %v", time.Since(start).Round(100*time.Millisecond))
	start = time.Now()
	m.First.Type("root")
	m.First.Say(`# $`)
	m.Must(second, "echo >>/srv/file")
	t.Logf("after its login others write again within %v", time.Since(start).Round(100*time.Millisecond))
}

// TestLoginTimes measures one Debian with ssh, cron and nginx, under its own init and under ssi.
func TestLoginTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	m, disk := harness.NewSite(t, harness.Site{Services: true, Udev: true, Count: 2, Voters: 1, Packages: []string{"nginx"}})
	m.First = m.StartInstalled("first", 1, disk)
	m.InitCluster()
	m.WaitOutput(m.First, "systemctl is-active ssh", "active")
	m.Must(m.First, aptInstall+"nginx")
	m.First.Type("poweroff")
	m.First.Off()
	spec := m.First.Spec()
	spec.Name, spec.NICs = "plain", []vm.NIC{{Segment: "ic"}}
	spec.Append = strings.ReplaceAll(spec.Append, " init=/sbin/ssi", " init=/lib/systemd/systemd")
	plain := m.Machine(spec)
	for _, on := range []*vmtest.Machine{plain, m.First, plain, m.First} {
		began := time.Now()
		on.Start()
		m.LogIn(on)
		login := time.Since(began)
		m.Must(on, "until [ -s /run/nginx.pid -a -s /run/sshd.pid -a -s /run/crond.pid ]; do read -t 0.1; done; true")
		t.Logf("%s: logged in after %v, all three run after %v", on.Name(), login.Round(100*time.Millisecond),
			time.Since(began).Round(100*time.Millisecond))
		on.Type("poweroff")
		on.Off()
	}
}

// TestStormTimes compares six machines that boot into the shared root at once with a single machine.
func TestStormTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	const most = 6
	m := harness.StartSite(t, harness.Site{Root: config.RootNFS, Services: true, Udev: true, Count: 1 + most, Voters: 1})
	m.InitCluster()
	m.WaitNetboot()
	m.WaitOutput(m.First, "systemctl is-system-running", "running")
	nodes := make([]*vmtest.Machine, most)
	for i := range nodes {
		nodes[i] = m.NetbootNode(i + 2)
		m.Must(m.First, fmt.Sprintf("ssi addnode 52:54:00:55:00:%02x --node %d", i+2, i+2))
	}
	prefer(t, m.First.PID()) // as in TestBootTimes
	one := storm(m, nodes[:1])
	nodes[0].Cut()
	m.WaitState(m.First, 2, "DOWN")
	all := storm(m, nodes)
	t.Logf("one: %v; %d at once: %v, %.1fx", one, most, all, float64(all)/float64(one))
}

// storm returns the time until the machines run the shared root's init. Each machine is then paused, so that its
// services do not starve the others of host CPU time.
func storm(m *harness.Machines, nodes []*vmtest.Machine) time.Duration {
	ctx, cancel := context.WithTimeout(m.T.Context(), vmtest.Patience)
	defer cancel()
	began, first := time.Now(), cpuTime(m.T, m.First.PID())
	since := func() time.Duration { return time.Since(began).Round(100 * time.Millisecond) }
	var g errgroup.Group
	for _, n := range nodes {
		n.Start()
		g.Go(func() error {
			_, err := n.Expect(ctx, "press Enter for a shell")
			up := since()
			if err == nil {
				_, err = n.Expect(ctx, "Inserted module 'autofs4'") // the first words of systemd
			}
			m.T.Logf("%s: UP after %v, its init runs after %v, with %v of processor", n.Name(), up, since(), cpuTime(m.T, n.PID()))
			return errors.Join(err, n.Stop(ctx))
		})
	}
	testkit.Must(m.T, g.Wait())
	m.T.Logf("the first node took %v of processor", cpuTime(m.T, m.First.PID())-first)
	return since()
}

// took is how long a command takes on a machine, which must succeed.
func took(m *harness.Machines, on *vmtest.Machine, command string) time.Duration {
	m.T.Helper()
	ms, err := strconv.Atoi(m.LastLine(on, "a=$(date +%s%3N); ("+command+") >/tmp/took 2>&1 && echo $(($(date +%s%3N)-a)) || tail -n 1 /tmp/took"))
	testkit.Must(m.T, err)
	return time.Duration(ms) * time.Millisecond
}
