package test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

// TestCFSHooks: the hooks of the node that serves the root live in CFS, with the processes of their node alone. One
// that waits for CFS holds up nothing but itself.
func TestCFSHooks(t *testing.T) {
	t.Parallel()
	c := startCFS(t, 3)
	c.user(1, `mkdir -p /etc/ssi/nodeup.d /etc/ssi/nodedown.d; cd /etc/ssi; echo before >/srv/hooks
printf '#!/bin/sh\necho $1 $SSI_NODENAME $(findmnt -no FSTYPE /) $(pgrep -cxf "sleep 1234") >>/srv/hooks\n' >hook
chmod +x hook; cp hook nodedown.d/note`)
	c.behind(2, "sleeper", "exec sleep 1234")
	c.userSees(1, "pgrep -cxf 'sleep 1234'", "1")
	c.user(2, "cat /srv/hooks") // it has that cached now
	testkit.Must(t, c.Crash(c.ctx(), 3))
	c.state(1, 3, api.Down)
	const down = "before\n3 node3 fuse.cfs 0"
	if got := c.user(2, "cat /srv/hooks"); got != down {
		t.Errorf("node 2 reads %q, want %q", got, down)
	}

	c.user(1, "cp /etc/ssi/hook /etc/ssi/nodeup.d/note")
	c.do(1, "pkill", "-STOP", "-P", "1", "-xf", "ssi cfs")
	testkit.Must(t, c.StartNode(c.ctx(), 3))
	testkit.Eventually(t, "the hook is started", func() bool {
		_, status := c.try(1, "pgrep", "-f", "/etc/ssi/nodeup[.]d/note")
		return status == 0
	})
	c.do(1, "clreg", "put", "/hook", "waits")
	c.do(1, "pkill", "-CONT", "-P", "1", "-xf", "ssi cfs")
	c.userSees(2, "cat /srv/hooks", down+"\n3 node3 fuse.cfs 0\n")
}
