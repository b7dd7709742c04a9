package cluster_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestHealthShowsCutLink cuts a link that neither the observer nor the leader uses, so that all nodes stay UP.
func TestHealthShowsCutLink(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"))
	views := c.OpenHealthViews(1)
	views.Wait(c, "^$")
	testkit.Must(t, c.Cut(c.Context(), 2, 3, false))
	views.Wait(c, "^warning network 2\nwarning network 3$")
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	views.Wait(c, "^$")
}

// TestWebServices checks the health views, the page and the journal with the services of a real systemd.
func TestWebServices(t *testing.T) {
	testkit.Rotate(t)
	c := harness.StartServices(t, 3, vmtest.Services, func(root string) {
		testkit.WriteFile(t, root+"/etc/systemd/system/nap.service", "[Install]\nWantedBy=multi-user.target\n"+
			"[Service]\nUser=www-data\nExecStartPre=/bin/test ! -e /run/broken\nExecStart=/bin/sleep 9999\n", 0o644)
	}, func(o *lab.Options) { o.CFS = true })
	c.WaitSystemd(3)
	views := c.OpenHealthViews(1)
	views.Wait(c, "^$")

	c.Subtest("failed services", func(c *harness.Cluster) {
		const crash = "touch /run/broken; systemctl kill -s KILL nap"
		c.Script(1, "systemctl enable --now nap; "+crash)
		views.Wait(c, "^warning service 1$")
		c.Script(1, "rm /run/broken; systemctl restart nap; ssi service place nap 2")
		c.Script(2, crash)
		views.Wait(c, "^warning service 2$")
		c.Script(2, "rm /run/broken; systemctl reset-failed nap; systemctl restart nap")
		views.Wait(c, "^$")
		c.WaitMatch(1, "ssi status", `(?s)Nothing is wrong.*Notices.*node2: failure \d+ of service nap`)
	})
	c.Subtest("page", func(c *harness.Cluster) {
		c.Script(1, "ssi service place nap any; ssi service move nap 1")
		browse(c, "services")
	})
	c.Subtest("journal of a dead node", func(c *harness.Cluster) {
		c.Script(3, "logger -t app last words")
		// journald marks the file offline when it has synced it.
		c.WaitMatch(3, "f=$(echo /var/log/journal/*/system.journal); journalctl --file $f -t app; journalctl --file $f --header",
			"(?s)last words.*State: OFFLINE")
		testkit.Must(c.T, c.Crash(c.Context(), 3))
		c.WaitState(1, 3, api.Down)
		c.ExpectStatus(nil, "ssi journal -t app; onnode 2 ssi journal -b -t app --node node3", 0,
			`^(.* node3 app.*: last words\n){2}$`, "node3 is DOWN")
	})
}
