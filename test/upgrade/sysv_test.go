package upgrade_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestDrainSysVInMixedCluster: System V objects stay where they are while a node of the last release could use them.
func TestDrainSysVInMixedCluster(t *testing.T) {
	testkit.Long(t, "it builds the last release")
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	release := releases(c, "rm B", 1) + "/A"
	c.Script(1, "ssi upgrade --node 2 "+release+"; ssi upgrade --node 3 "+release)
	rolesRun(c, "A", 2, 3)
	queue := c.Script(2, "ipcmk -Q | tr -dc 0-9")
	c.WaitMatch(3, "ssi drain 2 2>&1; true",
		"message queue "+queue+", which cannot move: node 1 runs an earlier release")
	for _, n := range harness.FirstNodes(3) {
		c.WaitMatch(n, "ipcs -q -i "+queue, "msqid="+queue)
	}
	c.Script(1, "ipcrm -q "+queue)
}
