package cfs_test

import (
	"os"
	"strconv"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// goesOn waits until node n sees that harness.CounterScript has advanced.
func goesOn(c *harness.Cluster, n id.Node) {
	c.T.Helper()
	before := c.Script(n, "wc -l </srv/count")
	c.WaitOutput(n, "test $(wc -l </srv/count) -gt $(("+before+"+2)) && echo more", "more")
}

// counted stops harness.CounterScript on one node, and checks on another that no number is missing or there twice.
func counted(c *harness.Cluster, writer, reader id.Node) {
	c.T.Helper()
	c.Must(writer, "touch", "/run/enough")
	last := c.WaitJob(writer, "counting")
	if _, err := strconv.Atoi(last); err != nil {
		c.T.Fatalf("the program that counts says: %s", last)
	}
	c.Script(reader, "seq "+last+" | cmp - /srv/count; test $(cat /srv/last) = "+last)
}

// TestCFS: nodes with a CFS root see each other's writes at once, and killing a daemon does not affect programs.
func TestCFS(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Expect(nil, `echo one >/srv/file; onnode 2 sh -c 'cat /srv/file; echo two >>/srv/file; cat /etc/hostname'; cat /srv/file /etc/hostname`,
		"^one\nnode2\none\ntwo\nnode1\n$")

	for _, daemon := range []string{"cfs", "rexecd"} { // programs wait for these
		c.Expect(nil, `pid=$(pgrep -P 1 -xf 'ssi `+daemon+`'); ps -Lo nice= -p $pid | grep "[0-9]" | sort -u
cat /proc/$pid/autogroup 2>/dev/null || echo no autogroups, nice -10`, `^ *-10\n.* nice -10\n$`)
	}

	c.Script(2, ": >/srv/count")
	c.StartJob(2, "counting", harness.CounterScript)
	for _, n := range []id.Node{2, 1} {
		goesOn(c, 1)
		c.KillDaemon(n, "cfs")
	}
	goesOn(c, 1)
	counted(c, 2, 1)

	t.Run("mapped files", func(t *testing.T) { mappedFiles(c.For(t)) })

	c.StartJob(3, "holder", "exec flock /srv/file sleep 1000")
	c.WaitOutput(1, "ssi cfs who /srv/file", "write flock by PID")
	c.Expect(nil, "ssi cfs who /srv/file", `(?m)^3 .* write flock by PID \d+$`)
	c.ExpectStatus(nil, "onnode 2 flock -n /srv/file true", 1, "^$", "^$")
	c.Expect(nil, "ssi cfs status", `(?ms)^/ +node 1 .* connected$.*^/ +node 3 +\d+ +1 .* connected$`)
	c.Expect(nil, "onnode 2 ssi cfs status --json", `"evictions": 0,`)
	c.Expect(nil, "onnode 2 cat /proc/cluster/cfs", `^SERVER .* DIRECTORY\n1 +true +[0-9 ]+ /\n$`)
	c.ExpectStatus([]string{"setpriv", "--reuid=65534"}, "ssi cfs who /srv/file", 1, "^$", "only root")
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.Script(2, "flock /srv/file true")
}

// TestCFSStall measures how long others wait for the token and the lock of a dead node, once that is known to be dead.
func TestCFSStall(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-cfs-move` runs it")
	}
	t.Log("from the first transition of the dead node until a program has its file and its lock:",
		harness.StartCFS(t, 4).MeasureStalls("exec 3>/srv/f; flock 3; echo >&3; echo holds; exec sleep 1000",
			`python3 -Sc 'import datetime as d, fcntl; fcntl.flock(open("/srv/f"), fcntl.LOCK_EX)
print(d.datetime.now(d.timezone.utc).isoformat())'`))
}
