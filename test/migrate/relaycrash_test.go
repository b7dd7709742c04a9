package migrate_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestRelaysSurviveRexecd kills rexecd at either end of busy pipes, Unix sockets, a listener and a served file.
// No data or connection may be lost or repeated.
func TestRelaysSurviveRexecd(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "relaycrash.py")
	c.StartJob(1, "job", "/usr/bin/python3 /srv/relaycrash.py")
	c.WaitMatch(1, "cat /run/job", `^\d+ \d+\n$`)
	pids, kills := strings.Fields(c.Must(1, "cat", "/run/job")), 0
	for range harness.Rounds(1, 10) {
		for _, host := range []id.Node{2, 1} {
			c.Script(1, fmt.Sprintf("migrate --memory full %d %s", host, pids[1]))
			for victim := host; victim >= 1; victim-- {
				c.KillDaemon(victim, "rexecd")
				kills++
				c.Must(1, "kill", "-USR1", pids[0])
				c.WaitMatch(1, "cat /run/job", fmt.Sprintf("progress %d\n$|Error", kills))
				if out := c.Must(1, "cat", "/run/job"); strings.Contains(out, "Error") {
					t.Fatal(out)
				}
			}
		}
	}
	c.Must(1, "kill", "-USR2", pids[0])
	c.WaitMatch(1, "cat /run/job", `progress \d+\nstatus 0\n`)
	for _, n := range harness.FirstNodes(2) {
		c.WaitConsoleOutput(n, "grep -q ssi-relay /proc/$(pgrep -P 1 -xf 'ssi rexecd')/maps || echo freed", "freed")
	}
}
