package services_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestServices: the services of a distribution run on the nodes where they belong, and systemctl works from everywhere.
func TestServices(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartServices(t, 3, vmtest.Services, nil)
	c.WaitSystemd(3)
	c.WaitMatch(2, "ssi service ls --all", `(?m)^cron +1 +running`)
	c.WaitMatch(2, "ssi service ls --all", `(?m)^ssh +1,2,3 +running`)
	c.WaitMatch(2, "systemctl list-units cron.service ssh.service", `(?m)^ +cron\.service +loaded active running .* \(node 1\)\n +ssh\.service +loaded active running [^()]*$`)
	c.Expect(nil, "ssi service why cron", `^cron runs on node 1, the leader`)
	c.WaitMatch(1, `ssi journal -u ssh | awk '/listening/ {print $4}' | sort -u | tr '\n' ' '`, `^node1 node2 node3 $`)
	c.Expect(nil, `sh -lc 'journalctl -eu ssh' | awk '/listening/ {print $4}' | sort -u | xargs`, `^node1 node2 node3\n$`)
	c.WaitMatch(2, `sh -lc 'systemctl status cron'`, `(?s)Active: active .* node1 systemd\[1\]: Started cron`)
	c.ExpectStatus(nil, `onnode 2 systemctl stop cron; onall --no-prefix systemctl is-active cron`, 3, `^(inactive\n){3}$`, "")
	c.Expect(nil, `onnode 3 systemctl start cron; onall --no-prefix systemctl is-active cron`, `^(active\n){3}$`)
	// systemd reports a simple service as active before its exec. cron writes its PID file later still.
	c.WaitOutput(1, `ssi services pgrep -F /run/crond.pid -lx cron`, "cron")
	c.Expect(nil, `ssi services pgrep -cx cron`, `^1\n$`)

	// A service installed from one node starts at once on its assigned node, in the current version and with its logs.
	for _, version := range []string{"one", "two"} {
		c.Expect(nil, `onnode 2 sh -c 'mkdir -p /var/log/old && printf "#!/bin/sh\necho \$V >/var/log/old/log\n" >/etc/init.d/old &&
chmod +x /etc/init.d/old && mkdir -p /etc/systemd/system/old.service.d &&
printf "[Service]\nEnvironment=V=`+version+`\n" >/etc/systemd/system/old.service.d/v.conf &&
systemctl daemon-reload && systemctl restart old' && grep -H . /cluster/node?/var/log/old/log`, `^/cluster/node1/var/log/old/log:`+version+`\n$`)
	}

	// Other actions of an /etc/init.d script also run on that node.
	c.Expect(nil, `printf '#!/bin/sh\n. /lib/lsb/init-functions\necho $2 $(uname -n)\n' >/etc/init.d/old && onnode 2 service old greet me`,
		`^me node1\n$`)

	peopleAmongServices(c)
	firewalls(c)

	// A service with a placement runs only there, and its address moves with it.
	const runs = `onall --no-prefix sh -c 'ssi services pgrep -f "sleep 9876[5]" >/dev/null && clusternode_num; true'`
	const address = `onall --no-prefix sh -c 'ip -4 -o addr | grep -q 10.85.0.200/32 && clusternode_num; true'`
	c.ExpectStatus(nil, `ssi service run --name probe --place 2 sleep 98765`, 0, `^probe runs on node 2.\n$`, "")
	c.WaitMatch(1, runs, `^2\n$`)
	c.ExpectStatus(nil, `ssi service place probe any --address 10.85.0.200`, 0, `^probe runs on node 2.\n$`, "")
	c.WaitMatch(1, address, `^2\n$`)
	c.ExpectStatus(nil, `ssi service move probe 3`, 0, `^probe runs on node 3.\n$`, "")
	c.WaitMatch(1, runs, `^3\n$`)
	c.WaitMatch(1, address, `^3\n$`)

	// A new service starts on its assigned node, even if another node read its unit first.
	c.ExpectStatus(nil, `onnode 2 ssi service run --name new sleep 98758`, 0, `^new runs on node 1.\n$`, "")
	c.ExpectStatus(nil, `onnode 2 ssi service run --name new sleep 98759`, 0, `^new runs on node 1.\n$`, "")
	c.WaitMatch(1, `pgrep -xf '.*/sleep 9875[89]'`, `^\d+\n`) // wait for the exec
	c.ExpectStatus(nil, `pgrep -axf '.*/sleep 9875[89]' && ssi service rm new`, 0, `^\d+ \S*sleep 98759\nnew is removed`, "")

	// A drained node first hands over its services. A manually started service keeps running after a move, although it
	// is not enabled.
	c.Expect(nil, `clusternode_setstate 3 SHUTDOWN`, "")
	c.WaitMatch(1, runs, `^[12]\n$`)
	c.Expect(nil, `clusternode_setstate 3 UP`, "")
	c.ExpectStatus(nil, `ssi service move probe 3`, 0, `^probe runs on node 3.\n$`, "")
	c.Expect(nil, `printf '[Service]\nExecStart=/bin/sleep 98760\n' >/etc/systemd/system/manual.service`, "")
	c.ExpectStatus(nil, `ssi service place manual any`, 0, `^manual is now placed on node \d but is not running`, "")
	c.ExpectStatus(nil, `systemctl start manual && ssi service move manual 1 && ssi service move manual 3`, 0,
		`^manual runs on node 1.\nmanual runs on node 3.\n$`, "")

	// An isolated node stops the service before another node starts it. The service also fails over after a power cut.
	for _, n := range []id.Node{1, 2} {
		testkit.Must(t, c.Cut(c.Context(), 3, n, false))
	}
	c.WaitMatch(1, runs, `^[12]\n$`)
	if out, _ := c.Try(3, "pgrep", "-f", "sleep 9876[5]"); out != "" {
		t.Errorf("it runs on the node that lost the others, too: process %s", out)
	}
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitServing(harness.FirstNodes(3))
	c.WaitSystemd(3) // the stopped service does not count as failed
	c.WaitMatch(1, address, `^[12]\n$`)
	c.ExpectStatus(nil, `ssi service move probe 2`, 0, `^probe runs on node 2.\n$`, "")
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.WaitMatch(1, runs, `^[13]\n$`)
	testkit.Must(t, c.StartNode(c.Context(), 2))
	c.WaitServing(harness.FirstNodes(3))

	// The service survives a node daemon restart. A booting node replays old failures of other nodes, which must not
	// affect their current services.
	c.WaitMatch(1, "ssi service move probe 2", `^(Still running.*\n|Starting on.*\n)?probe runs on node 2.\n$`)
	c.WaitMatch(1, runs, `^2\n$`)
	const process = `ssi services systemctl show -P ExecMainStartTimestamp probe`
	since := c.Must(2, "sh", "-c", process)
	c.Must(2, "pkill", "-9", "-xf", "ssi node")
	c.WaitServing(harness.FirstNodes(3))
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitServing(harness.FirstNodes(3))
	c.WaitSystemd(3)
	c.Expect(nil, runs, `^2\n$`)
	if now := c.Must(2, "sh", "-c", process); now != since {
		t.Errorf("the service was started anew: %s, not %s", now, since)
	}

	// All nodes change their run level.
	c.Expect(nil, `ssi telinit 1 && onall --no-prefix systemctl is-active ssh cron probe 2>/dev/null; true`, `\n(inactive\n){9}$`)
	c.Expect(nil, `ssi telinit 3 && onall --no-prefix systemctl is-active ssh cron probe`, `\n(active\n){9}$`)
	c.Expect(nil, runs, `^2\n$`)

	c.Expect(nil, `ssi service rm probe`, `^probe is removed`)
	c.WaitMatch(1, runs, `^$`)
	c.WaitMatch(1, address, `^$`)

	// A crash of systemd causes no reboot, but its shutdown shuts down the node.
	c.Try(2, "sh", "-c", "touch /tmp/stays; kill -ABRT 1")
	testkit.Eventually(t, "the crash", func() bool { return strings.Contains(c.ConsoleLog(2), "; restarting it") })
	c.WaitSystemd(3)
	c.WaitMatch(1, "onnode 2 ls /tmp/stays", "^/tmp/stays\n$")
	c.Try(2, "systemctl", "halt")
	c.WaitState(1, 2, api.Down)
	if !strings.Contains(c.ConsoleLog(2), "op=halt") || !strings.Contains(fmt.Sprint(c.History(1)), "orderly") {
		t.Errorf("it did not halt in order: %v", c.History(1))
	}
}

// TestServicesWrong: a service that cannot run is reported in one line, and all others run.
func TestServicesWrong(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		for name, unit := range map[string]string{
			"slow":    "[X-SSI]\nPlace=any\n[Service]\nType=notify\nTimeoutStartSec=2s\nExecStart=/bin/sleep 98761\n",
			"distant": "[X-SSI]\nPlace=99\n[Service]\nExecStart=/bin/sleep 98762\n",
			"address": "[X-SSI]\nPlace=1\nAddress=10.85.0.2/24\n[Service]\nExecStart=/bin/sleep 98763\n",
			"data":    "[X-SSI]\nPlace=2\nData=/srv/data\n[Service]\nExecStart=/bin/sleep 98764\n",
			"torn":    "[X-SSI]\nPlace=1\n[Service]\nExecStart=/bin/sleep 98765\n",
		} {
			units := filepath.Join(root, "etc/systemd/system")
			testkit.WriteFile(t, filepath.Join(units, name+".service"), unit+"[Install]\nWantedBy=multi-user.target\n", 0o644)
			testkit.Must(t, os.MkdirAll(filepath.Join(units, "multi-user.target.wants"), 0o755))
			testkit.Must(t, os.Symlink("../"+name+".service", filepath.Join(units, "multi-user.target.wants", name+".service")))
		}
		testkit.WriteFile(t, filepath.Join(root, "etc/systemd/system/torn.service.d/place.conf"), "[X-SSI]\nPlace=2\n", 0o644)
	})
	for _, wrong := range []string{
		`start slow: slow.service: (timeout|failed)`,
		`distant runs nowhere: no node that its placement allows is UP`,
		`start address: .*10\.85\.0\.2`,
		`start data: data.service: assert`,
		`torn.service and .*place.conf both place torn.service`,
	} {
		c.WaitMatch(1, "ssi status", wrong)
		testkit.Eventually(t, "on a console: "+wrong, func() bool {
			return regexp.MustCompile(wrong).MatchString(c.ConsoleLog(1) + c.ConsoleLog(2))
		})
	}
	c.ExpectStatus(nil, "systemctl start distant", 1, "^$", "it waits for its node")
	c.WaitMatch(1, "onall --no-prefix systemctl is-active ssh torn cron", `^(active\n){6}$`)
	c.WaitMatch(1, "systemctl status data", `AssertPathIsMountPoint=/srv/data was not met`)
	c.Expect(nil, "ssi service why data", `\nnode 2 could not start data: data.service: assert`)
	c.ExpectStatus(nil, "ssi service place data 1 --data /srv/data", 1, "^$", `node 1 could not start data: .*assert.*\n$`)

	c.ExpectStatus(nil, "ssi service place systemd-journald 1", 1, "^$", `systemd-journald must run on every node`)

	// Once a problem is fixed, only the notices of past failures remain.
	c.Expect(nil, "mkdir /srv/data && mount -t tmpfs data /srv/data && systemctl start data", "^$")
	c.WaitMatch(1, "ssi status | grep -v ' ago: ' | grep -c 'start data'", "^0\n$")
}

// TestNoSystemd: a root without systemd is reported, and users can still log in. Its inittab entries are kept running.
func TestNoSystemd(t *testing.T) {
	t.Parallel()
	c := harness.StartServices(t, 1, vmtest.Services, func(root string) {
		testkit.Must(t, os.Remove(root+"/usr/lib/systemd/systemd"))
	}, func(o *lab.Options) { o.Apart = true })
	testkit.Eventually(t, "the reason", func() bool { return strings.Contains(c.ConsoleLog(1), "the root has no systemd: install systemd-sysv") })
	c.WaitMatch(1, "clustertab", `! node1: .*the root has no systemd`)
	c.Expect(nil, "uname -n", "^node1\n$")
	c.ExpectStatus(nil, "ssi services true", 1, "^$", "^services: the distribution's services are not running on this node")

	c.Expect(nil, `echo 'a:23:respawn:sh -c "echo started >>/run/log; exec sleep 98765"' >/etc/inittab`, "^$")
	testkit.Must(t, c.Crash(c.Context(), 1))
	testkit.Must(t, c.StartNode(c.Context(), 1))
	c.WaitMatch(1, "ssi services pkill -xf 'sleep 98765' && echo killed", "^killed\n$")
	c.WaitMatch(1, "cat /run/log", "^started\nstarted\n$")
}

// TestDyingSystemd: a systemd that dies at startup is reported, and users can log in to repair it.
func TestDyingSystemd(t *testing.T) {
	t.Parallel()
	const systemd = "/usr/lib/systemd/systemd"
	c := harness.StartServices(t, 1, vmtest.Services, func(root string) {
		testkit.Must(t, os.Rename(root+systemd, root+systemd+".good"))
		testkit.WriteFile(t, root+systemd, "#!/bin/sh\nexit 7\n", 0o755)
	})
	c.WaitMatch(1, "ssi status", `node1: the services of the distribution do not run: systemd exited \(exit status 7\)`)
	c.Expect(nil, "mv "+systemd+".good "+systemd+" && ssi services --start", "^$")
	c.WaitSystemd(1)
	c.WaitMatch(1, "ssi status | grep -c systemd", `^0\n$`)
	c.ExpectStatus(nil, "ssi services --start", 1, "^$", "systemd is not waiting")

	c.Try(1, "systemctl", "halt", "--force")
	testkit.Eventually(t, "the end", func() bool { return strings.Contains(c.ConsoleLog(1), "op=halt") })
}

// TestEndWithoutSystemd: a node that was told to power off does so, even if its systemd dies on the way.
func TestEndWithoutSystemd(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartServices(t, 1, vmtest.Services, nil)
	c.WaitSystemd(1)
	c.Script(1, "systemd-run -p ExecStop='/bin/sleep 98763' sleep 9999")
	c.Try(1, "ssi", "poweroff") // the shutdown may kill this command
	root, err := c.Root(c.Context(), 1)
	testkit.Must(t, err)
	testkit.Eventually(t, "the services are told to stop", func() bool {
		mark, _ := os.ReadFile(root + "/run/ssi/ending")
		return len(mark) > 0
	})
	harness.HostScript(t, "/", "ns="+filepath.Dir(root)+"/ns; nsenter --pid=$ns/pid --mount=$ns/mnt pkill -9 -ox systemd")
	c.WaitOff(1)
}
