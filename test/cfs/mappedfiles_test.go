package cfs_test

import (
	"fmt"
	"strings"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// mappedFiles: in a mapped file of CFS atomic instructions and process-shared objects work between three nodes.
func mappedFiles(c *harness.Cluster) {
	c.Install("shared.c")
	c.Script(1, "mkdir -m 777 /srv/open")
	// The larger file uses passthrough on the node that opens it first.
	for _, size := range []int{16384, 1 << 20} {
		c.Expect(harness.Nobody(), harness.SharedPrelude+fmt.Sprintf("i=$(mktemp -p /srv/open); truncate -s %d $i", size)+`; on 1 attach init 3
a 1 attach barrier 3 race 8192 20 lock 10 turns 0 2 10; a 2 attach barrier 3 race 8192 20 lock 10 turns 1 2 10
a 3 attach barrier 3 lock 10; all; on 3 attach get 8192 get 8200 | uniq | wc -l; on 3 attach get 4096`, "^1\n30\n$")
	}

	// Waiters on two nodes do not contend for the file, and a third node wakes them, even after daemon restarts.
	const shared = "/srv/shared /srv/locks attach "
	c.Script(1, "truncate -s 4096 /srv/locks; "+shared+"init 1")
	for _, n := range []id.Node{1, 2} {
		c.StartJob(n, "idle", fmt.Sprint(shared, "close wait ", n-1, " say woken"))
		c.WaitOutput(n, "cat /proc/$(localview pgrep -f '^"+shared+"')/wchan", "futex")
	}
	testkit.Eventually(c.T, "both nodes have a token to read", func() bool {
		return strings.Count(c.Script(1, "ssi cfs who /srv/locks"), " read ") == 2
	})
	c.KillDaemon(1, "iod")
	c.KillDaemon(2, "cfs")
	c.Script(3, shared+"post 0 post 1")
	c.ExpectEqual("the waiters", c.WaitJob(1, "idle")+" "+c.WaitJob(2, "idle"), "woken woken")
}
