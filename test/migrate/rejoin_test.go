package test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

// TestRejoinDuringArrival checks that a node that was declared dead rejoins while an arriving migration is blocked.
// Such a migration may wait for the root, which answers only after the node has rejoined. A stopped rexecd stands in
// for that wait.
func TestRejoinDuringArrival(t *testing.T) {
	t.Parallel()
	c := sharedDisk{cluster: startCFS(t, 3)}
	c.user(2, "onnode 3 true")
	resume := c.stop(3, "rexecd")
	c.behind(2, "migration", "sleep 1000 >/dev/null 2>&1 & echo started; migrate 3 $!")
	c.userSees(2, "cat /run/migration", "started")
	testkit.Must(t, c.Cut(c.ctx(), 3, 1, true))
	c.state(1, 3, api.Down)
	testkit.Must(t, c.Heal(c.ctx(), 0, 0))
	c.settle(3)
	resume()
	c.userSees(2, "onnode 3 clusternode_num", "3")
}
