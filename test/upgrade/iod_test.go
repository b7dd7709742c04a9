package upgrade_test

import (
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestUpgradeBusyIOD: iod is replaced while all that it serves is in use, and no call fails.
func TestUpgradeBusyIOD(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3, roomy)
	dir := releases(c, "rm A", 1)
	c.Install("sysv.py")
	flows := c.StartConnects()
	flows.Add("ipcload.py", 8)
	flows.AwaitProgress()
	c.Script(1, "for n in 2 3; do ssi upgrade --node $n "+dir+"/B; done")
	rolesRun(c, "B", 2, 3)
	for i := range harness.Rounds(4, 60) {
		flows.AwaitProgress()
		retireDaemon(c, id.Node(2+i%2), "iod")
	}
	flows.Stop()
}
