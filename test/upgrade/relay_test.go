package upgrade_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestUpgradeRelays: sockets and FIFOs work in both directions between this version and the last release.
func TestUpgradeRelays(t *testing.T) {
	testkit.Long(t, "it builds the last release")
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	c.Install("unixsockets.py")
	c.Script(1, "ssi upgrade --node 2 "+releases(c, "rm B", 1)+"/A")
	rolesRun(c, "A", 2)
	for _, nodes := range []string{"/srv/new 2 3 1", "/srv/old 3 2 2"} {
		c.Script(1, "/usr/bin/python3 -BS /srv/unixsockets.py "+nodes+" stream back_pressure packets descriptors "+
			"closed_behind_unread_data fifo_blocking fifo_atomic datagram_replies")
	}
}
