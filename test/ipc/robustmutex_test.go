package test

import (
	"fmt"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// A robust mutex in a file is recovered when its owner's node is declared dead, and not while the owner lives. An
// owner whose node returns does not continue.
func TestRobustMutexInFile(t *testing.T) {
	t.Parallel()
	c := startCFS(t, 3)
	c.settle(3)
	c.bring("unusual.c")
	contend := func(name string, owner id.Node, wrapper string) {
		t.Helper()
		run := fmt.Sprintf("/srv/unusual /srv/%s.mutex ", name)
		c.user(1, "truncate -s 8192 /srv/"+name+".mutex; "+run+"init")
		c.behind(owner, name, fmt.Sprintf("mkfifo /run/%s.in; %s %s lock wait <>/run/%[1]s.in", name, wrapper, run))
		c.userSees(owner, "cat /run/"+name, "ok")
		c.behind(1, name, run+"lock")
		c.userSees(1, "cat /proc/$(localview pgrep -xf '"+run+"lock')/wchan", "futex")
	}
	contend("alive", 2, "")
	contend("contained", 2, "unshare -pf")

	contend("paused", 3, "")
	testkit.Must(t, c.Pause(c.ctx(), 3))
	c.userSees(1, "cat /run/paused", "EOWNERDEAD")
	testkit.Must(t, c.Resume(c.ctx(), 3))
	c.state(1, 3, api.Up)
	c.userSees(3, "cat /run/paused", "status 137")

	contend("crashed", 3, "")
	testkit.Must(t, c.Crash(c.ctx(), 3))
	c.userSees(1, "cat /run/crashed", "EOWNERDEAD")

	for _, name := range []string{"alive", "contained"} {
		if got := c.user(1, "cat /run/"+name); got != "" {
			t.Errorf("%s: the waiter got %q while the owner lives", name, got)
		}
		c.user(2, "echo >/run/"+name+".in")
		c.userSees(1, "cat /run/"+name, "EOWNERDEAD")
	}
}
