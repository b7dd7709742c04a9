package cfs_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestCFSHooks: hooks on the root's server run in CFS and see only local processes. A hook that waits for CFS blocks
// nothing else.
func TestCFSHooks(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(1, `mkdir -p /etc/ssi/nodeup.d /etc/ssi/nodedown.d; cd /etc/ssi; echo before >/srv/hooks
printf '#!/bin/sh\necho $1 $SSI_NODENAME $(findmnt -no FSTYPE /) $(pgrep -cxf "sleep 1234") >>/srv/hooks\n' >hook
chmod +x hook; cp hook nodedown.d/note`)
	c.StartJob(2, "sleeper", "exec sleep 1234")
	c.WaitOutput(1, "pgrep -cxf 'sleep 1234'", "1")
	c.Script(2, "cat /srv/hooks") // node 2 now caches the file
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	const down = "before\n3 node3 fuse.cfs 0"
	if got := c.Script(2, "cat /srv/hooks"); got != down {
		t.Errorf("node 2 reads %q, want %q", got, down)
	}

	c.Script(1, "cp /etc/ssi/hook /etc/ssi/nodeup.d/note")
	c.Must(1, "pkill", "-STOP", "-P", "1", "-xf", "ssi cfs")
	testkit.Must(t, c.StartNode(c.Context(), 3))
	testkit.Eventually(t, "the hook is started", func() bool {
		_, status := c.Try(1, "pgrep", "-f", "/etc/ssi/nodeup[.]d/note")
		return status == 0
	})
	c.Must(1, "clreg", "put", "/hook", "waits")
	c.Must(1, "pkill", "-CONT", "-P", "1", "-xf", "ssi cfs")
	c.WaitOutput(2, "cat /srv/hooks", down+"\n3 node3 fuse.cfs 0\n")
}
