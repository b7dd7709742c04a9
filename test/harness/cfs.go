package harness

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// StartCFS starts a lab whose nodes share the root of node 1 through CFS. Its timing profile tolerates the restart of
// a daemon.
func StartCFS(t *testing.T, n int, change ...func(*lab.Options)) *Cluster {
	t.Helper()
	if err := lab.CheckCFS("/"); err != nil {
		t.Skipf("skipped: %v", err)
	}
	options := []func(*lab.Options){WithProfile("lan"), func(o *lab.Options) { o.CFS = true }}
	return Start(t, n, append(options, change...)...)
}

// LocalTmp gives each node of a lab with CFS its own /tmp.
func LocalTmp(o *lab.Options) { o.LocalTmp = true }

// Reboot restarts node n of a three-node lab cleanly, and waits until it has the shared root again.
func (c *Cluster) Reboot(n id.Node) {
	c.T.Helper()
	before := strings.Count(c.ConsoleLog(int(n)), "the shared root")
	c.Try(n, "kill", "-INT", "1") // the shutdown may kill this command
	testkit.Eventually(c.T, "it is back", func() bool {
		_, status, err := c.Console(c.Context(), n, "sh", "-c", "test -e /run/ssi/root && ! test -e /run/ssi/ending")
		return err == nil && status == 0 && strings.Count(c.ConsoleLog(int(n)), "the shared root") > before
	})
	c.WaitSettled(3)
}

// MeasureStalls repeatedly crashes node 4 while it runs the script holder. It returns the sorted delays from the
// node's first transition to the time that the script waiter prints on node 2.
func (c *Cluster) MeasureStalls(holder, waiter string) (stalls []time.Duration) {
	for range 7 {
		c.WaitOutput(4, "findmnt -no FSTYPE /", api.KindCFS)
		c.StartJob(4, "holder", holder)
		c.WaitOutput(4, "cat /run/holder", "holds")
		before := len(c.History(1))
		testkit.Must(c.T, c.Crash(c.Context(), 4))
		went, err := time.Parse(time.RFC3339Nano, c.Script(2, waiter))
		testkit.Must(c.T, err)
		stalls = append(stalls, went.Sub(c.History(1)[before].Time))
		testkit.Must(c.T, c.StartNode(c.Context(), 4))
		c.WaitSettled(4)
	}
	slices.Sort(stalls)
	return stalls
}

// tallyScript holds an unlinked file, a mapping and a lock, and increments a counter under another lock until
// /run/enough exists. It prints the number of increments, which is also in its mapping.
const tallyScript = `head -c 128K /dev/zero >/srv/d/own$(clusternode_num) # large enough for the second mount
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

// StartTally starts a workload on each node that increments a shared counter in /srv/d.
func (c *Cluster) StartTally(nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		c.StartJob(n, "tallying", tallyScript)
		c.WaitOutput(n, "ls /srv/d; cat /run/tallying", "last"+n.String())
	}
}

// WaitTallyProgress waits until each workload of StartTally has advanced, and checks that it still holds its lock.
func (c *Cluster) WaitTallyProgress(nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		last := "$(cat /srv/d/last" + n.String() + ")"
		before := c.Script(1, "echo "+last)
		testkit.Eventually(c.T, "the program of node "+n.String()+" goes on", func() bool {
			if said := c.Must(n, "cat", "/run/tallying"); said != "" {
				c.T.Fatalf("the program of node %d says: %s", n, said)
			}
			return c.RunLogin(1, "", "sh", "-c", "test "+last+" -gt "+before).Status == 0
		})
		c.ExpectStatus(nil, "flock -n /srv/d/own"+n.String()+" true", 1, "^$", "^$")
	}
}

// FinishTally stops the workloads of StartTally, and checks that no increment was lost or repeated.
func (c *Cluster) FinishTally(nodes ...id.Node) {
	c.T.Helper()
	sum := "0"
	for _, n := range nodes {
		c.Must(n, "touch", "/run/enough")
		count := c.WaitJob(n, "tallying")
		c.Script(1, fmt.Sprintf("test $(head -c9 /srv/d/own%d) = %s; test $(cat /srv/d/last%[1]d) = %[2]s", n, count))
		sum += "+" + count
	}
	c.Script(1, "test $(cat /srv/d/tally) = $(("+sum+"))")
}
