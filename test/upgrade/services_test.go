package upgrade_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestUpgradeFormsGroups: a dependent service joins a placed one after an upgrade, and keeps running after a rollback.
func TestUpgradeFormsGroups(t *testing.T) {
	testkit.Long(t, "it upgrades a cluster with services twice")
	old := releasedBinary(t, previous)
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		harness.HostScript(t, root+"/srv", `cp "$ssi" new; cp `+old+" old; sha256sum new old >SHA256SUMS")
		harness.AddNapService(t)(root)
		testkit.WriteFile(t, root+"/etc/systemd/system/part.service",
			"[Unit]\nPartOf=nap.service\n[Service]\nExecStart=/bin/sleep 9998\n", 0o644)
	}, roomy, func(o *lab.Options) { o.Former = old })
	c.WaitSystemd(2)
	c.Script(1, "systemctl enable nap; ssi service place nap 2; systemctl start part")
	for _, program := range []string{"new", "old"} {
		c.Script(1, "ssi upgrade /srv/"+program)
		c.WaitMatch(1, "ssi service ls --all", `(?m)^nap +2 +running.*\npart +2 +running`)
		c.Expect(nil, "pgrep -cxf '/bin/sleep 9998' && systemctl restart nap", "^1\n$")
	}
}
