package services_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestServiceStates: the commands tell whether a service runs, and a health check does not undo a stop.
func TestServiceStates(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	const sleeps, placed = "ExecStart=/bin/sleep 9999\n", "[X-SSI]\nPlace=2\n"
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		for name, settings := range map[string]string{
			// Like Debian's postgresql: a unit without a process or a start timeout, whose instance does the work.
			"db": "Type=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n[Unit]\nWants=db@main.service\n",
			"db@": sleeps + "ExecStartPre=/bin/test ! -e /srv/broken\nExecStartPost=/bin/touch /run/ready\n" +
				"ExecStopPost=/bin/rm -f /run/ready\n[Unit]\nPartOf=db.service\nBefore=db.service\n",
			"web":     sleeps + "[X-SSI]\nPlace=every\n",
			"job":     "Type=oneshot\nExecStart=/bin/true\n" + placed,
			"skipped": sleeps + "[Unit]\nConditionPathExists=/none\n" + placed,
			"app":     sleeps + "ExecStartPre=/bin/test ! -e /run/broken\n",
			"kept":    sleeps,
			"freed":   sleeps,
		} {
			testkit.WriteFile(t, root+"/etc/systemd/system/"+name+".service",
				"[Install]\nWantedBy=multi-user.target\n[Service]\n"+settings, 0o644)
		}
	})
	c.WaitSystemd(2)
	c.WaitMatch(1, "ssi service", `(?s)job +2 +2 .*skipped +2 +2 .*web +every +1,2 `)
	c.Script(1, `systemctl enable -q --now db web job skipped app kept freed
		for name in db app; do ssi service place $name 2; done`)
	waitHealthy := func(c *harness.Cluster) {
		c.T.Helper()
		c.WaitMatch(1, "ssi status", "Nothing is wrong")
	}
	waitHealthy(c)

	c.Subtest("check never passes", func(c *harness.Cluster) {
		c.Script(2, "rm /run/ready; ssi service place db any --check 'echo >>/run/checks; test -e /run/ready' --check-interval 1s")
		c.WaitMatch(1, "ssi status", "node2: db: health check: .*since its start")
		c.Script(2, "touch /run/ready")
		waitHealthy(c)
	})
	c.Subtest("stopped follower", func(c *harness.Cluster) {
		c.Script(2, "systemctl stop db@main; : >/run/checks")
		c.WaitMatch(2, "cat /run/checks", `\n{8}`)
		c.Expect(nil, "! systemctl is-active db@main && ! ssi service | grep FAILURES", "^inactive\n$")
		c.WaitMatch(1, "ssi status", "node2: db: health check: .*db@main was stopped")
		c.Expect(nil, "ssi service why db@main", "^db@main is placed on node 2: .*\nIt is not running on node 2")
		c.Script(1, "systemctl start db@main")
		waitHealthy(c)
	})
	c.Subtest("broken follower", func(c *harness.Cluster) {
		c.Script(1, "ssi service place db 2; touch /srv/broken")
		c.ExpectStatus(nil, "ssi service place db 1", 1, "^$", "node 1 could not start db@main")
		c.WaitMatch(1, "ssi service why db", "Failures of db@main on node 1")
		c.Script(1, "rm /srv/broken; systemctl reset-failed db@main; systemctl start db@main")
		waitHealthy(c)
	})
	c.Subtest("clean exit", func(c *harness.Cluster) {
		c.Script(1, "onnode 2 systemctl kill web")
		c.WaitMatch(1, "ssi status", "node2: service web has exited")
		c.Expect(nil, "ssi service why web", "^web is placed on node 1,2: .*\nIt is not running on node 2")
		c.Script(2, "SSI_LOCALUNITS=1 systemctl stop web")
		waitHealthy(c)
	})
	c.Subtest("failed service is unplaced", func(c *harness.Cluster) {
		c.Script(2, "touch /run/broken; systemctl kill -s KILL app")
		c.WaitMatch(1, "ssi status", "node2: start app")
		c.Script(1, "ssi service unplace app")
		waitHealthy(c)
		c.WaitSystemd(2)
	})
	c.Subtest("running check is removed", func(c *harness.Cluster) {
		for name, removal := range map[string]string{"kept": "place kept 1", "freed": "unplace freed"} {
			c.Script(1, `touch /run/hold; ssi service place `+name+` 1 --check-interval 1m \
				--check 'while [ -e /run/hold ]; do sleep 0.1; done; false'`)
			state := "ssi services systemctl is-active ssi-check-" + name
			c.WaitOutput(1, state, "activating")
			c.Script(1, "ssi service "+removal+"; rm /run/hold")
			c.WaitOutput(1, state, "inactive")
			waitHealthy(c)
		}
	})
}
