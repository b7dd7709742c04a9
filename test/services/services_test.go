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

	// What a package brings on one node starts at once on the node where it belongs, as it is now, and with its logs.
	for _, version := range []string{"one", "two"} {
		c.Expect(nil, `onnode 2 sh -c 'mkdir -p /var/log/old && printf "#!/bin/sh\necho \$V >/var/log/old/log\n" >/etc/init.d/old &&
chmod +x /etc/init.d/old && mkdir -p /etc/systemd/system/old.service.d &&
printf "[Service]\nEnvironment=V=`+version+`\n" >/etc/systemd/system/old.service.d/v.conf &&
systemctl daemon-reload && systemctl restart old' && grep -H . /cluster/node?/var/log/old/log`, `^/cluster/node1/var/log/old/log:`+version+`\n$`)
	}

	// What else a script of /etc/init.d can do, it does there, too.
	c.Expect(nil, `printf '#!/bin/sh\n. /lib/lsb/init-functions\necho $2 $(uname -n)\n' >/etc/init.d/old && onnode 2 service old greet me`,
		`^me node1\n$`)

	peopleAmongServices(c)
	firewalls(c)

	// What has a place runs there and nowhere else, and its address goes with it.
	const runs = `onall --no-prefix sh -c 'ssi services pgrep -f "sleep 9876[5]" >/dev/null && clusternode_num; true'`
	const address = `onall --no-prefix sh -c 'ip -4 -o addr | grep -q 10.85.0.200/32 && clusternode_num; true'`
	c.ExpectStatus(nil, `ssi service run --name probe --place 2 sleep 98765`, 0, `^probe runs on node 2.\n$`, "")
	c.WaitMatch(1, runs, `^2\n$`)
	c.ExpectStatus(nil, `ssi service place probe any --address 10.85.0.200/24`, 0, `^probe runs on node 2.\n$`, "")
	c.WaitMatch(1, address, `^2\n$`)
	c.ExpectStatus(nil, `ssi service move probe 3`, 0, `^probe runs on node 3.\n$`, "")
	c.WaitMatch(1, runs, `^3\n$`)
	c.WaitMatch(1, address, `^3\n$`)

	// One that is new starts where it belongs, also if another node has read its unit first.
	c.ExpectStatus(nil, `onnode 2 ssi service run --name new sleep 98758`, 0, `^new runs on node 1.\n$`, "")
	c.ExpectStatus(nil, `onnode 2 ssi service run --name new sleep 98759`, 0, `^new runs on node 1.\n$`, "")
	c.WaitMatch(1, `pgrep -xf '.*/sleep 9875[89]'`, `^\d+\n`) // the exec
	c.ExpectStatus(nil, `pgrep -axf '.*/sleep 9875[89]' && ssi service rm new`, 0, `^\d+ \S*sleep 98759\nnew is removed`, "")

	// A node that is drained hands over first. What somebody has started goes on when it is moved, though it is not enabled.
	c.Expect(nil, `clusternode_setstate 3 SHUTDOWN`, "")
	c.WaitMatch(1, runs, `^[12]\n$`)
	c.Expect(nil, `clusternode_setstate 3 UP`, "")
	c.ExpectStatus(nil, `ssi service move probe 3`, 0, `^probe runs on node 3.\n$`, "")
	c.Expect(nil, `printf '[Service]\nExecStart=/bin/sleep 98760\n' >/etc/systemd/system/manual.service`, "")
	c.ExpectStatus(nil, `ssi service place manual any`, 0, `^manual is now placed on node \d but is not running`, "")
	c.ExpectStatus(nil, `systemctl start manual && ssi service move manual 1 && ssi service move manual 3`, 0,
		`^manual runs on node 1.\nmanual runs on node 3.\n$`, "")

	// A node that loses the others ends it, then another one starts it; so does one after a power cut.
	for _, n := range []id.Node{1, 2} {
		testkit.Must(t, c.Cut(c.Context(), 3, n, false))
	}
	c.WaitMatch(1, runs, `^[12]\n$`)
	if out, _ := c.Try(3, "pgrep", "-f", "sleep 9876[5]"); out != "" {
		t.Errorf("it runs on the node that lost the others, too: process %s", out)
	}
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitServing(harness.FirstNodes(3))
	c.WaitSystemd(3) // what was ended there has not failed
	c.WaitMatch(1, address, `^[12]\n$`)
	c.ExpectStatus(nil, `ssi service move probe 2`, 0, `^probe runs on node 2.\n$`, "")
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.WaitMatch(1, runs, `^[13]\n$`)
	testkit.Must(t, c.StartNode(c.Context(), 2))
	c.WaitServing(harness.FirstNodes(3))

	// It outlives the node daemon. And a node that starts hears of the ends of others long ago, but what they run now goes on.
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

	// A crash of systemd costs no reboot, and its end is that of the node.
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

// TestServicesWrong: what cannot run is said in one line, and all else runs.
func TestServicesWrong(t *testing.T) {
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
	c.WaitMatch(1, "onall --no-prefix systemctl is-active ssh torn cron", `^(active\n){6}$`)
	c.WaitMatch(1, "systemctl status data", `AssertPathIsMountPoint=/srv/data was not met`)
	c.Expect(nil, "ssi service why data", `\nnode 2 could not start data: data.service: assert`)
	c.ExpectStatus(nil, "ssi service place data 1 --data /srv/data", 1, "^$", `node 1 could not start data: .*assert.*\n$`)

	c.ExpectStatus(nil, "ssi service place systemd-journald 1", 1, "^$", `systemd-journald must run on every node`)

	// What people have mended is not wrong any more.
	c.Expect(nil, "mkdir /srv/data && mount -t tmpfs data /srv/data && systemctl start data", "^$")
	c.WaitMatch(1, "ssi status | grep -c 'start data'", "^0\n$")
}

// TestNoSystemd: a root without systemd is said to have none, and people log in all the same. What its inittab names is
// kept running.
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

// TestDyingSystemd: one that dies at its start is told of, and people log in to mend it.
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

// TestEndWithoutSystemd: a node that was told to power off does so, also if its systemd dies on the way.
func TestEndWithoutSystemd(t *testing.T) {
	t.Parallel()
	c := harness.StartServices(t, 1, vmtest.Services, nil)
	c.WaitSystemd(1)
	c.Script(1, "systemd-run -p ExecStop='/bin/sleep 98763' sleep 9999")
	c.Try(1, "ssi", "poweroff") // it may be ended itself
	root, err := c.Root(c.Context(), 1)
	testkit.Must(t, err)
	testkit.Eventually(t, "the services are told to stop", func() bool {
		mark, _ := os.ReadFile(root + "/run/ssi/ending")
		return len(mark) > 0
	})
	harness.HostScript(t, "/", "ns="+filepath.Dir(root)+"/ns; nsenter --pid=$ns/pid --mount=$ns/mnt pkill -9 -ox systemd")
	c.WaitOff(1)
}
