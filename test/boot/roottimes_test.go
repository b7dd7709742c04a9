package test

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
)

// TestRootTimes measures, by `make bench-vm`, machines that live in the root of the first one beside that one, which has
// it on its disk, and beside the same Debian under its own init.
func TestRootTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	m, disk := newSite(t, site{root: config.RootNFS, services: true, udev: true, count: 2, voters: 1, packages: []string{"nginx"}})
	began := time.Now()
	plain := m.installed("plain", 9, vm.Disk{Path: vmtest.Overlay(t, disk.Path), Format: "qcow2"}, func(s *vm.Spec) {
		s.Append = strings.ReplaceAll(s.Append, " init=/sbin/ssi", " init=/lib/systemd/systemd")
	})
	peer := time.Since(began)
	t.Logf("under Debian's own init, without firmware and boot loader: login after %v", peer.Round(100*time.Millisecond))
	plain.Cut()

	m.first = m.installed("first", 1, disk)
	m.run(m.first, "ssi cluster init --name vm --node 1")
	m.sees(m.first, 1, "UP")
	m.boots()
	m.until(m.first, "systemctl is-system-running", "running")
	second := m.node(2)
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	began = time.Now()
	second.Start()
	m.rooted(2)
	one := time.Since(began)
	t.Logf("power-on to programs in the shared root: %v, %.2fx", one.Round(100*time.Millisecond), float64(one)/float64(peer))
	m.shell(second)
	m.until(second, "systemctl is-system-running --wait", "running")
	t.Logf("power-on to all its services: %v", time.Since(began).Round(time.Second))
	t.Logf("memory in use: %s MB", m.word(second, "free -m | awk '/^Mem:/ {print $3}'"))

	const install, purge = aptInstall + "nginx", "apt-get purge -y --auto-remove nginx nginx-common >/dev/null 2>&1"
	m.run(m.first, "apt-get install --simulate nginx") // both have read apt's files before
	m.run(second, "apt-get install --simulate nginx")
	near := m.took(m.first, install)
	m.run(m.first, purge)
	far := m.took(second, install)
	t.Logf("apt-get install nginx: node 2 %v, node 1 %v, %.1fx", far, near, float64(far)/float64(near))
	m.prints(second, "systemctl is-active nginx", "active")

	m.run(second, "stat /srv")
	m.run(m.first, "touch /srv/file")
	seen := m.took(second, "until [ -e /srv/file ]; do sleep 0.1; done")
	m.run(m.first, "echo more >>/srv/file")
	t.Logf("a new file is seen after %v, its size by stat after %v", seen, m.took(second, "until [ -s /srv/file ]; do sleep 0.1; done"))

	m.first.Type("ssi poweroff")
	m.first.Off()
	start := time.Now()
	m.first.Start()
	m.first.Say(`first login: `)
	t.Logf("the first node, power-on to login: %v", time.Since(start).Round(100*time.Millisecond))
	start = time.Now()
	m.first.Type("root")
	m.first.Say(`# $`)
	m.run(second, "echo >>/srv/file")
	t.Logf("after its login others write again within %v", time.Since(start).Round(100*time.Millisecond))
}

// TestLoginTimes measures one Debian with ssh, cron and nginx, under its own init and under ssi.
func TestLoginTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	m, disk := newSite(t, site{services: true, udev: true, count: 2, voters: 1, packages: []string{"nginx"}})
	m.first = m.installed("first", 1, disk)
	m.found()
	m.until(m.first, "systemctl is-active ssh", "active")
	m.run(m.first, aptInstall+"nginx")
	m.first.Type("poweroff")
	m.first.Off()
	spec := m.first.Spec()
	spec.Name, spec.NICs = "plain", []vm.NIC{{Segment: "ic"}}
	spec.Append = strings.ReplaceAll(spec.Append, " init=/sbin/ssi", " init=/lib/systemd/systemd")
	plain := m.Machine(spec)
	for _, on := range []*vmtest.Machine{plain, m.first, plain, m.first} {
		began := time.Now()
		on.Start()
		m.logIn(on)
		login := time.Since(began)
		m.run(on, "until [ -s /run/nginx.pid -a -s /run/sshd.pid -a -s /run/crond.pid ]; do read -t 0.1; done; true")
		t.Logf("%s: logged in after %v, all three run after %v", on.Name(), login.Round(100*time.Millisecond),
			time.Since(began).Round(100*time.Millisecond))
		on.Type("poweroff")
		on.Off()
	}
}

// TestStormTimes measures six machines that boot into the shared root at once, beside one.
func TestStormTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	const most = 6
	m := newMachinesOf(t, site{root: config.RootNFS, services: true, udev: true, count: 1 + most, voters: 1})
	m.found()
	m.boots()
	m.until(m.first, "systemctl is-system-running", "running")
	nodes := make([]*vmtest.Machine, most)
	for i := range nodes {
		nodes[i] = m.node(i + 2)
		m.run(m.first, fmt.Sprintf("ssi addnode 52:54:00:55:00:%02x --node %d", i+2, i+2))
	}
	prefer(t, m.first.PID()) // as in TestBootTimes
	one := m.storm(nodes[:1])
	nodes[0].Cut()
	m.sees(m.first, 2, "DOWN")
	all := m.storm(nodes)
	t.Logf("one: %v; %d at once: %v, %.1fx", one, most, all, float64(all)/float64(one))
}

// storm is the time until machines run the init of the shared root. Each is paused then: what that starts would take
// the processors of this computer from the others.
func (m *machines) storm(nodes []*vmtest.Machine) time.Duration {
	ctx, cancel := context.WithTimeout(m.t.Context(), vmtest.Patience)
	defer cancel()
	began, first := time.Now(), cpuTime(m.t, m.first.PID())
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
			m.t.Logf("%s: UP after %v, its init runs after %v, with %v of processor", n.Name(), up, since(), cpuTime(m.t, n.PID()))
			return errors.Join(err, n.Stop(ctx))
		})
	}
	testkit.Must(m.t, g.Wait())
	m.t.Logf("the first node took %v of processor", cpuTime(m.t, m.first.PID())-first)
	return since()
}

// rooted waits until programs on a node have the shared root.
func (m *machines) rooted(node int) {
	m.t.Helper()
	m.until(m.first, fmt.Sprintf("ssi onnode %d stat -f -c %%T /", node), "nfs")
}

// took is how long a command takes on a machine, which must succeed.
func (m *machines) took(on *vmtest.Machine, command string) time.Duration {
	m.t.Helper()
	ms, err := strconv.Atoi(m.word(on, "a=$(date +%s%3N); ("+command+") >/tmp/took 2>&1 && echo $(($(date +%s%3N)-a)) || tail -n 1 /tmp/took"))
	testkit.Must(m.t, err)
	return time.Duration(ms) * time.Millisecond
}
