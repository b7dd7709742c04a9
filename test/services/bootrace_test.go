package services_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestServiceAddedDuringBoot adds services after ssi's generator has run on a booting node, and before systemd loads
// the units there. That node must not start them.
func TestServiceAddedDuringBoot(t *testing.T) {
	testkit.Rotate(t)
	const delayBoot = `#!/bin/sh
[ "$(uname -n)" = node1 ] || until [ -e /srv/continue ]; do sleep 0.2; done`
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		testkit.WriteFile(t, root+"/etc/systemd/system-generators/delay", delayBoot, 0o755)
	}, func(o *lab.Options) { o.CFS = true })
	c.WaitSystemd(1)
	c.WaitConsoleOutput(2, "cat /run/ssi/services/.found", "stamp")
	c.Script(1, `ssi service run --name placed --place 1 sleep 9999
printf '[Service]\nExecStart=/bin/sleep 9999\n' >/etc/systemd/system/plain.service
ln -s ../plain.service /etc/systemd/system/multi-user.target.wants/
touch /srv/continue`)
	c.WaitSystemd(2)
	c.ExpectEqual("services on node 2", c.Script(2, "ssi services pgrep -c -f '^[a-z/]*sleep 9999' || true"), "0")
}
