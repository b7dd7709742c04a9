package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestRejoinDuringArrival checks that a node that was declared dead rejoins while an arriving migration is blocked.
// Such a migration may wait for the root, which answers only after the node has rejoined. A stopped rexecd stands in
// for that wait.
func TestRejoinDuringArrival(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(2, "onnode 3 true")
	resume := c.StopDaemon(3, "rexecd")
	c.StartJob(2, "migration", "sleep 1000 >/dev/null 2>&1 & echo started; migrate 3 $!")
	c.WaitOutput(2, "cat /run/migration", "started")
	testkit.Must(t, c.Cut(c.Context(), 3, 1, true))
	c.WaitState(1, 3, api.Down)
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitSettled(3)
	resume()
	c.WaitOutput(2, "onnode 3 clusternode_num", "3")
}
