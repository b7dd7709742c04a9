package survival_test

import (
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestKilledCommand checks that wait(2) outlasts a command that cannot be found by its caller's PID.
func TestKilledCommand(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py", "killed.py")
	const program = "/usr/bin/python3 -Bu /srv/killed.py "
	run := func(name, args string) {
		c.Subtest(name, func(c *harness.Cluster) { c.ExpectEqual(name, c.Script(1, program+args), "ok") })
	}
	run("local view", "caller onnode -l 2")
	run("same node", "caller setpriv --reuid=65534 localview")
	run("locked stream", `caller sh -c 'exec <>/tmp/lock; flock 0; exec onnode -l 2 "$@"' - && flock -n /tmp/lock true`)
	c.Subtest("outside the process space", func(c *harness.Cluster) {
		if got := c.RunConsole(1, "", "sh", "-c", program+"caller onnode 2"); got.Stdout != "ok\n" {
			c.T.Errorf("%+v", got)
		}
	})
	run("sibling", "sibling")
	testkit.Must(t, c.Delay(c.Context(), 1, 2, 50*time.Millisecond))
	run("leaving", "leaving")
	run("migrating", "migrating")
	run("pidfd", "pidfd")
}
