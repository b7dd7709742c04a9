package services_test

import (
	"fmt"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestServiceRecovery: a placed service is restarted or moved when it, its health check or its address fails.
func TestServiceRecovery(t *testing.T) {
	t.Parallel()
	const sleeps = "ExecStart=/bin/sleep 9999\n"
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		for name, settings := range map[string]string{
			"app":     sleeps,
			"web":     sleeps,
			"db@":     sleeps + "ExecStartPre=/bin/rm -f /run/sick\nTimeoutStartSec=20\n",
			"picky":   sleeps + "ExecStartPre=/bin/test ! -e /run/broken\n",
			"unclean": sleeps + "ExecStop=/bin/false\n",
			"loop":    "ExecStart=/bin/sh -c 'test ! -e /run/broken && exec sleep 9999'\nRestart=always\nRestartSec=1\n",
		} {
			testkit.WriteFile(t, root+"/etc/systemd/system/"+name+".service",
				"[Install]\nWantedBy=multi-user.target\n[Service]\n"+settings, 0o644)
		}
	})
	c.WaitSystemd(2)
	c.Script(1, `onall sh -ec 'ip link add pub type veth peer name switch; ip link set pub up; ip link set switch up
			ip addr add 10.86.0.$(clusternode_num)/24 dev pub'
		systemctl enable -q --now app web db@main picky unclean loop
		for name in app picky loop; do ssi service place $name any; done
		ssi service place web any --address 10.86.0.60/24
		ssi service place db@main 1 --check 'echo >>/run/checks; test ! -e /run/sick' --check-interval 1s
		ssi service place unclean node2
		for name in app web; do ssi service move $name node2; done
		for name in picky loop; do ssi service move $name 1; done
		systemctl stop unclean`)
	waitRuns := func(c *harness.Cluster, name string, node int, failures string) {
		c.T.Helper()
		c.WaitMatch(1, "ssi service", fmt.Sprintf(`(?m)^%s +\w+ +%d +\S+ +%s$`, name, node, failures))
		c.WaitMatch(1, "ssi service ls --all", fmt.Sprintf(`(?m)^%s +%d +running`, name, node))
	}
	c.Subtest("crashes", func(c *harness.Cluster) {
		for i, node := range []int{2, 2, 1} {
			c.Script(2, "kill -9 $(systemctl show -P MainPID app)")
			waitRuns(c, "app", node, fmt.Sprint(i+1))
		}
		c.Expect(nil, "ssi service why app", `node 2: 3, .*: failed \(signal\).\n.* node 1 because it failed on node 2`)
	})
	c.Subtest("failed start", func(c *harness.Cluster) {
		c.Script(2, "touch /run/broken; ssi service move loop 2 || true") // it may look active for a moment
		c.ExpectStatus(nil, "ssi service move picky 2", 1, "^$", "node 2 .*picky.service: failed")
		waitRuns(c, "picky", 1, "1")
		waitRuns(c, "loop", 1, "3")
	})
	c.Subtest("health check", func(c *harness.Cluster) {
		c.WaitMatch(1, "cat /run/checks", "\n\n")
		c.Script(1, "touch /run/sick")
		c.WaitMatch(1, "test -e /run/sick || echo restarted", "restarted")
		c.Expect(nil, "ssi service why db@main", "health check")
	})
	c.Subtest("address", func(c *harness.Cluster) {
		c.Script(2, "ip addr del 10.86.0.60/32 dev pub")
		c.WaitOutput(2, "ip addr", "10.86.0.60")
		c.Script(2, "ip link set switch down")
		waitRuns(c, "web", 1, "1")
		c.Expect(nil, "onall ip -o addr | grep 10.86.0.60", `^[^\n]*\n$`)
	})
	c.Subtest("stopped by hand", func(c *harness.Cluster) {
		c.Expect(nil, "systemctl is-failed unclean && ssi service", `(?m)^unclean +2 +2 +- +0$`)
		c.WaitMatch(1, "ssi status | grep -c 'systemctl status'", "^0\n$")
	})
	c.Subtest("unplace", func(c *harness.Cluster) {
		c.Expect(nil, "systemctl start unclean && ssi service unplace unclean", "^unclean has no placement now")
		c.WaitMatch(1, "ssi service ls --all", `(?m)^unclean +1 +running`)
		c.ExpectStatus(nil, "ssi service unplace unclean", 1, "^$", "has no placement")
	})
}
