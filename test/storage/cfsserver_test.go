package test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// loopDevice is the "MAJOR MINOR" of one with an image.
func loopDevice(t *testing.T, image string) string {
	t.Helper()
	out, err := exec.Command("losetup", "--find", "--show", image).CombinedOutput()
	if err != nil {
		t.Skipf("skipped: no loop device: %v: %s", err, out)
	}
	device := strings.TrimSpace(string(out))
	t.Cleanup(func() { testkit.Must(t, exec.Command("losetup", "--detach", device).Run()) })
	number, err := os.ReadFile("/sys/block/" + filepath.Base(device) + "/dev")
	testkit.Must(t, err)
	return strings.ReplaceAll(strings.TrimSpace(string(number)), ":", " ")
}

// plug gives nodes a device, under another name on each: /dev/diskN.
func (c *cluster) plug(device string, nodes ...id.Node) {
	c.t.Helper()
	for _, n := range nodes {
		c.do(n, "sh", "-c", fmt.Sprintf("rm -f /dev/disk%d; mknod /dev/disk%[1]d b %s", n, device))
	}
}

// mountShared has node 2 mount its device at /srv/d, and waits until three nodes have that.
func (c *cluster) mountShared(options string) {
	c.t.Helper()
	c.user(2, "mkdir -p /srv/d; mount -o "+options+" /dev/disk2 /srv/d")
	c.servedBy(2, 1, 2, 3)
}

// servedBy waits until nodes have /srv/d from a server.
func (c *cluster) servedBy(server id.Node, nodes ...id.Node) {
	c.t.Helper()
	for _, n := range nodes {
		c.userSees(n, "findmnt -no FSTYPE /srv/d", api.KindCFS)
		c.userSees(n, fmt.Sprintf("grep -E '^%d +true ' /proc/cluster/cfs", server), "/srv/d")
	}
}

// bare is the options with which a node has the disk of /srv/d itself mounted; "" if it has not.
func (c *cluster) bare(n id.Node) string {
	c.t.Helper()
	return strings.TrimSpace(c.do(n, "sh", "-c", `grep '\.disk ' /proc/self/mounts | cut -d' ' -f3,4`))
}

// refused is a move that fails with one line.
func (c *cluster) refused(args, says string) {
	c.t.Helper()
	c.stockFails(nil, "ssi cfs move "+args, 1, "^$", `^cfs move: [^\n]*`+regexp.QuoteMeta(says)+`[^\n]*\n$`)
}

// tallying is a program that holds a file without a name, a mapping and a lock, and counts under another lock, until
// it is told to end. It prints how often it has counted, and has that in its mapping, too.
const tallying = `head -c 128K /dev/zero >/srv/d/own$(clusternode_num) # large enough for the second mount
exec python3 - $(clusternode_num) <<'END'
import fcntl, mmap, os, sys, time
os.chdir("/srv/d")
me = sys.argv[1]
def create(name): return os.open(name, os.O_RDWR | os.O_CREAT)
gone, own, tally = create("gone" + me), create("own" + me), create("tally")
os.unlink("gone" + me)
page = mmap.mmap(own, 4096)
fcntl.flock(own, fcntl.LOCK_EX)
i = 0
while not os.path.exists("/run/enough"):
    assert int(page[:9].strip(b"\0") or 0) == i
    i += 1
    fcntl.lockf(tally, fcntl.LOCK_EX)
    os.pwrite(tally, b"%9d" % (int(os.pread(tally, 9, 0) or 0) + 1), 0)
    fcntl.lockf(tally, fcntl.LOCK_UN)
    os.write(gone, b"%9d" % i)
    page[:9] = b"%9d" % i
    assert int(os.pread(own, 9, 65536).strip(b"\0") or 0) == i - 1
    os.pwrite(own, b"%9d" % i, 65536)
    with open("new" + me, "w") as f: f.write(str(i))
    os.rename("new" + me, "last" + me)
    if i % 10 == 0: os.fsync(gone)
    time.sleep(0.005)
assert os.pread(gone, 9 * i + 1, 0) == b"".join(b"%9d" % (k + 1) for k in range(i))
print(i)
END`

// tally starts it on nodes.
func (c *cluster) tally(nodes ...id.Node) {
	c.t.Helper()
	for _, n := range nodes {
		c.behind(n, "tallying", tallying)
		c.userSees(n, "ls /srv/d; cat /run/tallying", "last"+n.String())
	}
}

// tallyGoesOn waits until each has counted more, and checks that it still has its lock.
func (c *cluster) tallyGoesOn(nodes ...id.Node) {
	c.t.Helper()
	for _, n := range nodes {
		last := "$(cat /srv/d/last" + n.String() + ")"
		before := c.user(1, "echo "+last)
		testkit.Eventually(c.t, "the program of node "+n.String()+" goes on", func() bool {
			if said := c.do(n, "cat", "/run/tallying"); said != "" {
				c.t.Fatalf("the program of node %d says: %s", n, said)
			}
			return c.login(1, "", "sh", "-c", "test "+last+" -gt "+before).status == 0
		})
		c.stockFails(nil, "flock -n /srv/d/own"+n.String()+" true", 1, "^$", "^$")
	}
}

// tallied ends them, and checks that no count is lost or there twice.
func (c *cluster) tallied(nodes ...id.Node) {
	c.t.Helper()
	sum := "0"
	for _, n := range nodes {
		c.do(n, "touch", "/run/enough")
		count := c.ends(n, "tallying")
		c.user(1, fmt.Sprintf("test $(head -c9 /srv/d/own%d) = %s; test $(cat /srv/d/last%[1]d) = %[2]s", n, count))
		sum += "+" + count
	}
	c.user(1, "test $(cat /srv/d/tally) = $(("+sum+"))")
}

// unmounted waits until no node has a disk any more, and checks it.
func (c *cluster) unmounted(image string, nodes ...id.Node) {
	c.t.Helper()
	for _, n := range nodes {
		c.userSees(n, "echo $(wc -l </proc/cluster/cfs) lines", "2 lines")
	}
	checkImage(c.t, image)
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

// TestCFSServerMoves: programs on all nodes go on while the server of their disk moves, and while that is refused.
func TestCFSServerMoves(t *testing.T) {
	t.Parallel()
	image := emptyDisk(t).Path
	device := loopDevice(t, image)
	c := startCFS(t, 3)
	c.plug(device, 2, 3)
	// A process that has moved has a mount namespace for its /dev, which must follow all of it.
	c.behind(1, "guest", `migrate 2 $$ >/dev/null; cat /proc/self/context; until [ -e /srv/d/last1 ]; do sleep 0.1; done
findmnt -no FSTYPE /srv/d; while [ -e /srv/d/last1 ]; do sleep 0.1; done`)
	c.userSees(1, "cat /run/guest", "1")
	c.mountShared("nosuid,noatime,commit=7")
	options := c.bare(2)
	c.tally(1, 2, 3)

	c.refused("/ 2", "the root cannot move")
	c.refused("/srv 3", "/srv: no disk is mounted there by CFS")
	c.refused("/srv/d 2", "node 2 is its server already")
	c.refused("/srv/d 9", "there is no node 9")
	c.refused("/srv/d 1", "node 1: it does not see the disk")
	c.stockFails([]string{"setpriv", "--reuid=65534"}, "ssi cfs move /srv/d 3", 1, "^$", "^[^\n]*only root[^\n]*\n$")

	c.plug(device, 1)
	from := id.Node(2)
	for _, to := range []id.Node{3, 1} {
		c.stock(nil, "ssi cfs move /srv/d "+to.String(), "^Node "+to.String()+" serves /srv/d.\n$")
		if old, now := c.bare(from), c.bare(to); old != "" || now != options || !strings.Contains(now, "commit=7") {
			t.Errorf("node %d has mounted %q and node %d %q, want none and %q", from, old, to, now, options)
		}
		c.tallyGoesOn(1, 2, 3)
		from = to
	}
	c.stock(nil, "ssi cfs status", `(?ms)^/srv/d +node 1 .*^/srv/d +node 2 .*^/srv/d +node 3 `)
	c.tallied(1, 2, 3)
	c.stock(nil, "onall ssi cfs status --json | grep evictions | sort -u", `^(.*"evictions": 0,\n)+$`)
	c.user(1, "umount /srv/d")
	c.unmounted(image, 1, 2, 3)
	if got := c.ends(1, "guest"); got != "1\n"+api.KindCFS {
		t.Errorf("a guest of the first server says %q", got)
	}
}
