package services_test

import (
	"errors"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestServiceLifecycle: stops and dependencies hold while nodes leave and return.
func TestServiceLifecycle(t *testing.T) {
	t.Parallel()
	c := startLoggingUnits(t, map[string]string{
		"web":   "[X-SSI] Place=every",
		"cache": "[X-SSI] Place=every",
		"hook":  "[Service] ExecStop=/bin/systemctl\tstop\tcache [X-SSI] Place=2",
		"db":    "[Service] ExecStartPost=/bin/sh\t/srv/ready [X-SSI] Place=any",
		"app":   "After=db.service [X-SSI] Place=2",
		"bound": "BindsTo=db.service After=db.service [X-SSI] Place=any",
	})
	waitTried := func(c *harness.Cluster, name string) {
		c.WaitMatch(1, "ssi service ls --json | tr -d ' \n'", `"started":.*"`+name+`":\{[^}]*"2":""`)
	}
	for _, name := range []string{"web", "cache", "hook", "app"} {
		waitTried(c, name)
	}
	c.Script(1, `echo 'while [ -e /srv/slow ]; do sleep 0.1; done; echo ready-db >>/srv/log' >/srv/ready
		systemctl enable -q --now web cache hook db app; systemctl stop web; ssi service move db 2`)
	c.Subtest("BindsTo", func(c *harness.Cluster) {
		c.Expect(nil, "ssi service why bound", "follows db")
		c.Script(1, "systemctl start bound; ssi service move db 1; systemctl is-active bound; ssi service move db 2")
	})
	c.Subtest("reboot", func(c *harness.Cluster) {
		c.Script(1, ": >/srv/log; touch /srv/slow")
		c.WaitOutput(1, "cat /etc/systemd/ssi-stopped", "web")
		c.Try(2, "systemctl", "reboot")
		c.WaitOutput(1, "cat /srv/log", "start-cache-node2")
		c.WaitOutput(1, "cat /srv/log", "start-hook-node2")
		waitTried(c, "web")
		c.Script(1, "rm /srv/slow")
		c.WaitOutput(1, "cat /srv/log", "start-app-node2")
		c.Expect(nil, "grep -e web -e cache-node1 -e ready -e start-app /srv/log", "^ready-db\nstart-app-node2\n$")
	})
	c.Subtest("drain", func(c *harness.Cluster) {
		c.Script(1, "systemctl stop web; clusternode_setstate 2 SHUTDOWN")
		c.WaitMatch(1, "ssi service", `web +every +1 `)
		c.Script(1, "clusternode_setstate 2 UP")
		waitTried(c, "web")
		c.Expect(nil, "! onnode 2 systemctl is-active web", "^inactive")
		c.Script(1, "systemctl start web; onnode 2 systemctl is-active web")
	})
	c.Subtest("blackout", func(c *harness.Cluster) {
		c.Script(1, "ssi service place db 1; systemctl start app; : >/srv/log; touch /srv/slow; sync")
		testkit.Must(c.T, errors.Join(c.Crash(c.Context(), 2), c.Crash(c.Context(), 1)))
		testkit.Must(c.T, errors.Join(c.StartNode(c.Context(), 1), c.StartNode(c.Context(), 2)))
		c.WaitOutput(1, "cat /srv/log", "start-hook-node2")
		waitTried(c, "hook")
		c.Script(1, "rm /srv/slow")
		c.WaitOutput(1, "cat /srv/log", "start-app-node2")
		c.Expect(nil, "grep -e ready -e start-app /srv/log", "^ready-db\nstart-app-node2\n$")
	})
}

// TestServiceStoppedInOutage: an instance that has missed a stop ends when its node returns.
func TestServiceStoppedInOutage(t *testing.T) {
	testkit.Long(t, "it waits until a node is declared dead")
	t.Parallel()
	c := harness.StartServices(t, 3, vmtest.Services, harness.AddNapService(t))
	c.WaitSystemd(3)
	c.Script(1, "systemctl enable -q nap; ssi service place nap every")
	waitRunning(c, "1,2,3", "nap")
	testkit.Must(t, errors.Join(c.Cut(c.Context(), 3, 1, false), c.Cut(c.Context(), 3, 2, false)))
	c.WaitMatch(1, "ssi service", `nap +every +1,2 `)
	c.WaitOutput(1, "systemctl stop nap && echo stopped", "stopped")
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitMatch(1, "ssi service ls --json | tr -d ' \n'", `"started":.*"nap":\{[^}]*"3":""`)
	c.WaitMatch(3, "ssi services systemctl is-active nap", "^(inactive|failed)")
	c.Expect(nil, "ssi service why nap", "stays stopped")
}
