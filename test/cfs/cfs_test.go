package test

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// startCFS makes a lab whose nodes live in the root of the first. Its profile stands a daemon that is started anew.
func startCFS(t *testing.T, n int, change ...func(*lab.Options)) *cluster {
	t.Helper()
	if err := lab.CheckCFS("/"); err != nil {
		t.Skipf("skipped: %v", err)
	}
	return start(t, n, append([]func(*lab.Options){profile("lan"), func(o *lab.Options) { o.CFS = true }}, change...)...)
}

// user runs a script in a login, where it must succeed, and returns what it prints.
func (c *cluster) user(n id.Node, script string) string {
	c.t.Helper()
	got := c.login(n, "", "sh", "-ec", script)
	if got.status != 0 {
		c.t.Fatalf("node %d: %s: %+v", n, script, got)
	}
	return strings.TrimSpace(got.stdout)
}

// userSees waits until a script prints a text.
func (c *cluster) userSees(n id.Node, script, text string) {
	c.t.Helper()
	testkit.Eventually(c.t, fmt.Sprintf("node %d: %s prints %q", n, script, text), func() bool {
		return strings.Contains(c.login(n, "", "sh", "-c", script).stdout, text)
	})
}

// behind starts a script that outlives its login. What it says, and then its status, come to /run/NAME of its node.
func (c *cluster) behind(n id.Node, name, script string) {
	c.t.Helper()
	got := c.login(n, "", "setsid", "-f", "sh", "-c", `exec </dev/null >/run/$0 2>&1; sh -ec "$1"; echo status $?`, name, script)
	if got.status != 0 {
		c.t.Fatalf("node %d: %s: %+v", n, script, got)
	}
}

// ends waits for the end of such a script, which must have succeeded, and returns what it said.
func (c *cluster) ends(n id.Node, name string) string {
	c.t.Helper()
	var out string
	testkit.Eventually(c.t, name+" ends", func() bool {
		out = c.do(n, "cat", "/run/"+name)
		return strings.Contains(out, "status ")
	})
	said, ok := strings.CutSuffix(out, "status 0\n")
	if !ok {
		c.t.Fatalf("node %d: %s: %s", n, name, out)
	}
	return strings.TrimSpace(said)
}

// counting appends numbers to a file that stays open, and makes and removes another one, until it is told to end.
const counting = `exec 3>>/srv/count; i=0
until [ -e /run/enough ]; do i=$((i+1)); echo $i >&3; echo $i >/srv/new; mv /srv/new /srv/last; sleep 0.01; done; echo $i`

// goesOn waits until a node reads more of that than before.
func (c *cluster) goesOn(n id.Node) {
	c.t.Helper()
	before := c.user(n, "wc -l </srv/count")
	c.userSees(n, "test $(wc -l </srv/count) -gt $(("+before+"+2)) && echo more", "more")
}

// counted ends it on one node, and checks on another that no number is missing or there twice.
func (c *cluster) counted(writer, reader id.Node) {
	c.t.Helper()
	c.do(writer, "touch", "/run/enough")
	last := c.ends(writer, "counting")
	if _, err := strconv.Atoi(last); err != nil {
		c.t.Fatalf("the program that counts says: %s", last)
	}
	c.user(reader, "seq "+last+" | cmp - /srv/count; test $(cat /srv/last) = "+last)
}

// TestCFS: nodes that live in a root by CFS see each other's writes at once, and nobody notices a role that is killed.
func TestCFS(t *testing.T) {
	t.Parallel()
	c := startCFS(t, 3)
	c.stock(nil, `echo one >/srv/file; onnode 2 sh -c 'cat /srv/file; echo two >>/srv/file; cat /etc/hostname'; cat /srv/file /etc/hostname`,
		"^one\nnode2\none\ntwo\nnode1\n$")

	c.user(2, ": >/srv/count")
	c.behind(2, "counting", counting)
	for _, n := range []id.Node{2, 1} {
		c.goesOn(1)
		c.killRole(n, "cfs")
	}
	c.goesOn(1)
	c.counted(2, 1)

	t.Run("mapped files", func(t *testing.T) { mappedFiles(c.in(t)) })

	c.behind(3, "holder", "exec flock /srv/file sleep 1000")
	c.userSees(1, "ssi cfs who /srv/file", "write flock by PID")
	c.stock(nil, "ssi cfs who /srv/file", `(?m)^3 .* write flock by PID \d+$`)
	c.stockFails(nil, "onnode 2 flock -n /srv/file true", 1, "^$", "^$")
	c.stock(nil, "ssi cfs status", `(?ms)^/ +node 1 .* connected$.*^/ +node 3 +\d+ +1 .* connected$`)
	c.stock(nil, "onnode 2 ssi cfs status --json", `"evictions": 0,`)
	c.stock(nil, "onnode 2 cat /proc/cluster/cfs", `^SERVER .* DIRECTORY\n1 +true +[0-9 ]+ /\n$`)
	c.stockFails([]string{"setpriv", "--reuid=65534"}, "ssi cfs who /srv/file", 1, "^$", "only root")
	testkit.Must(t, c.Crash(c.ctx(), 3))
	c.user(2, "flock /srv/file true")
}

// TestCFSStall measures how long others wait for the token and the lock of a dead node, once that is known to be dead.
func TestCFSStall(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-cfs-move` runs it")
	}
	t.Log("from the first transition of the dead node until a program has its file and its lock:",
		startCFS(t, 4).stalls("exec 3>/srv/f; flock 3; echo >&3; echo holds; exec sleep 1000",
			`python3 -Sc 'import datetime as d, fcntl; fcntl.flock(open("/srv/f"), fcntl.LOCK_EX)
print(d.datetime.now(d.timezone.utc).isoformat())'`))
}

// stalls is the times from the first transition of node 4, which dies under holder, to that which heir prints.
func (c *cluster) stalls(holder, heir string) (stalls []time.Duration) {
	for range 7 {
		c.userSees(4, "findmnt -no FSTYPE /", api.KindCFS)
		c.behind(4, "holder", holder)
		c.userSees(4, "cat /run/holder", "holds")
		before := len(c.history(1))
		testkit.Must(c.t, c.Crash(c.ctx(), 4))
		went, err := time.Parse(time.RFC3339Nano, c.user(2, heir))
		testkit.Must(c.t, err)
		stalls = append(stalls, went.Sub(c.history(1)[before].Time))
		testkit.Must(c.t, c.StartNode(c.ctx(), 4))
		c.settle(4)
	}
	slices.Sort(stalls)
	return stalls
}
