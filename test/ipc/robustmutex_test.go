package ipc_test

import (
	"fmt"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// A robust mutex in a file is recovered when its owner's node is declared dead, and not while the owner lives. An
// owner whose node returns does not continue.
func TestRobustMutexInFile(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitSettled(3)
	c.Install("unusual.c")
	contend := func(name string, owner id.Node, wrapper string) {
		t.Helper()
		run := fmt.Sprintf("/srv/unusual /srv/%s.mutex ", name)
		c.Script(1, "truncate -s 8192 /srv/"+name+".mutex; "+run+"init")
		c.StartJob(owner, name, fmt.Sprintf("mkfifo /run/%s.in; %s %s lock wait <>/run/%[1]s.in", name, wrapper, run))
		c.WaitOutput(owner, "cat /run/"+name, "ok")
		c.StartJob(1, name, run+"lock")
		c.WaitOutput(1, "cat /proc/$(localview pgrep -xf '"+run+"lock')/wchan", "futex")
	}
	contend("alive", 2, "")
	contend("contained", 2, "unshare -pf")

	contend("paused", 3, "")
	testkit.Must(t, c.Pause(c.Context(), 3))
	c.WaitOutput(1, "cat /run/paused", "EOWNERDEAD")
	testkit.Must(t, c.Resume(c.Context(), 3))
	c.WaitState(1, 3, api.Up)
	c.WaitOutput(3, "cat /run/paused", "status 137")

	contend("crashed", 3, "")
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitOutput(1, "cat /run/crashed", "EOWNERDEAD")

	for _, name := range []string{"alive", "contained"} {
		if got := c.Script(1, "cat /run/"+name); got != "" {
			t.Errorf("%s: the waiter got %q while the owner lives", name, got)
		}
		c.Script(2, "echo >/run/"+name+".in")
		c.WaitOutput(1, "cat /run/"+name, "EOWNERDEAD")
	}
}
