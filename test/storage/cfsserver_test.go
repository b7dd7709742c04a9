package storage_test

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// bare returns the type and options of node n's direct mount of the disk of /srv/d, or "" if it has none.
func bare(c *harness.Cluster, n id.Node) string {
	c.T.Helper()
	return strings.TrimSpace(c.Must(n, "sh", "-c", `grep '\.disk ' /proc/self/mounts | cut -d' ' -f3,4`))
}

// refused checks that a server move fails with a one-line message.
func refused(c *harness.Cluster, args, says string) {
	c.T.Helper()
	c.ExpectStatus(nil, "ssi cfs move "+args, 1, "^$", `^cfs move: [^\n]*`+regexp.QuoteMeta(says)+`[^\n]*\n$`)
}

// unmounted waits until no node has a disk any more, and checks it.
func unmounted(c *harness.Cluster, image string, nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		c.WaitOutput(n, "echo $(wc -l </proc/cluster/cfs) lines", "2 lines")
	}
	checkImage(c.T, image)
}

// checkImage has e2fsck look at a disk, once that is unmounted.
func checkImage(t *testing.T, image string) {
	t.Helper()
	testkit.Eventually(t, "the disk is unmounted", func() bool {
		out, _ := exec.Command("dumpe2fs", "-h", image).Output()
		return len(out) > 0 && !strings.Contains(string(out), "needs_recovery")
	})
	if out, err := exec.Command("e2fsck", "-fn", image).CombinedOutput(); err != nil {
		t.Errorf("e2fsck: %v\n%s", err, out)
	}
}

// TestCFSServerMoves: programs on all nodes keep running during successful and refused moves of their disk's server.
func TestCFSServerMoves(t *testing.T) {
	t.Parallel()
	image := harness.EmptyDisk(t).Path
	device := harness.LoopDevice(t, image)
	c := harness.StartCFS(t, 3)
	c.AttachDisk(device, 2, 3)
	// A process that has moved has a mount namespace for its /dev, which must follow all of it.
	// It polls the mount table for the unmount, because a lookup in /srv/d makes the mount busy.
	c.StartJob(1, "guest", `migrate 2 $$ >/dev/null; cat /proc/self/context; until [ -e /srv/d/last1 ]; do sleep 0.1; done
findmnt -no FSTYPE /srv/d; while grep -q ' /srv/d ' /proc/self/mountinfo; do sleep 0.1; done; test ! -e /srv/d/last1`)
	c.WaitOutput(1, "cat /run/guest", "1")
	c.MountShared("nosuid,noatime,commit=7")
	options := bare(c, 2)
	c.StartTally(1, 2, 3)

	refused(c, "/ 2", "the root cannot move")
	refused(c, "/srv 3", "/srv: no disk is mounted there by CFS")
	refused(c, "/srv/d 2", "node 2 already serves the disk")
	refused(c, "/srv/d 9", "there is no node 9")
	refused(c, "/srv/d 1", "node 1: disk not found")
	c.ExpectStatus([]string{"setpriv", "--reuid=65534"}, "ssi cfs move /srv/d 3", 1, "^$", "^[^\n]*only root[^\n]*\n$")

	c.AttachDisk(device, 1)
	from := id.Node(2)
	for _, to := range []id.Node{3, 1} {
		c.Expect(nil, "ssi cfs move /srv/d "+to.String(), "^Node "+to.String()+" serves /srv/d.\n$")
		if old, now := bare(c, from), bare(c, to); old != "" || now != options || !strings.Contains(now, "commit=7") {
			t.Errorf("node %d has mounted %q and node %d %q, want none and %q", from, old, to, now, options)
		}
		c.WaitTallyProgress(1, 2, 3)
		from = to
	}
	c.Expect(nil, "ssi cfs status", `(?ms)^/srv/d +node 1 .*^/srv/d +node 2 .*^/srv/d +node 3 `)
	c.FinishTally(1, 2, 3)
	c.Expect(nil, "onall ssi cfs status --json | grep evictions | sort -u", `^(.*"evictions": 0,\n)+$`)
	c.WaitOutput(1, "cat /run/guest", api.KindCFS)
	c.Script(1, "umount /srv/d")
	unmounted(c, image, 1, 2, 3)
	if got := c.WaitJob(1, "guest"); got != "1\n"+api.KindCFS {
		t.Errorf("a guest of the first server says %q", got)
	}
}
