package storage_test

import (
	"cmp"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// countingTools is the prelude of the scripts that make databases count in /srv/d.
const countingTools = `cd /srv/d; pg() { setpriv --reuid=postgres --regid=postgres --clear-groups env PATH=$(ls -d /usr/lib/postgresql/*/bin | head -n 1):$PATH "$@"; }
psql() { pg psql -h /tmp -qAt -v ON_ERROR_STOP=1 -c "$1"; }; redis() { redis-cli -s /run/redis.sock "$@"; }
start() {
	redis-server --dir /srv/d --port 0 --unixsocket /run/redis.sock --appendonly yes --appendfsync always --daemonize yes >/dev/null
	pg pg_ctl -s -D pg -l pg/log -o '-k /tmp -h ""' -w start; until [ "$(redis ping 2>&1)" = PONG ]; do sleep 0.1; done
}
stop() { redis shutdown; pg pg_ctl -s -D pg -w stop; while pgrep -x redis-server >/dev/null; do sleep 0.1; done; }
export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@a GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@a
`

const beginCounts = `install -d -o postgres pg; pg initdb -kN pg >/dev/null; start; psql 'create table t(i int primary key)'
sqlite3 db 'create table t(i int primary key)'; git init -q repo; git -C repo config gc.auto 0; git -C repo config core.fsync all`

// readCounts checks the databases, and prints the counts of SQLite, redis, PostgreSQL and git.
const readCounts = `start; test $(sqlite3 db 'pragma integrity_check') = ok; git -C repo fsck --no-progress
sqlite3 db 'select count(*) from t'; redis get n; psql 'select count(*) from t'; git -C repo rev-list --count HEAD
stop; pg pg_checksums -D pg >/dev/null`

func countingSteps() map[string]string {
	return map[string]string{
		"sqlite":   `sqlite3 -bail db "insert into t values($i)"`,
		"redis":    `n=$(redis incr n); [ "$n" = $i ] || echo "$n instead of $i"`,
		"postgres": `psql "insert into t values($i)"`,
		"git":      `echo $i >repo/n; git -C repo add n; git -C repo commit -qm $i`,
	}
}

// countingLoop returns a script that repeats step until /run/enough exists, and prints the number of rounds.
func countingLoop(name, step string) string {
	return countingTools + "i=0; until [ -e /run/enough ]; do i=$((i+1)); " + step + "; echo more >>/run/" + name + ".counts; done; echo $i"
}

func killsAskedFor(t *testing.T) int {
	t.Helper()
	kills, err := strconv.Atoi(cmp.Or(os.Getenv("SSI_TEST_KILLS"), "6"))
	testkit.Must(t, err)
	return kills
}

// countUnderKills has node 1 count while nodes 2 and 3 lose their power in turn, and returns what readCounts must print.
func (c reservedDisk) countUnderKills(served func(server id.Node, clients ...id.Node)) string {
	t, kills := c.T, killsAskedFor(c.T)
	c.Script(1, countingTools+beginCounts)
	loads := countingSteps()
	for name, step := range loads {
		c.StartJob(1, name, countingLoop(name, step))
	}
	goOn := func() {
		for name := range loads {
			c.Script(1, "rm -f /run/"+name+".counts")
			testkit.Eventually(t, name+" goes on", func() bool {
				if said := c.Must(1, "cat", "/run/"+name); said != "" {
					t.Fatalf("%s says: %s", name, said)
				}
				counts, _ := c.Try(1, "cat", "/run/"+name+".counts")
				return strings.Contains(counts, "more\nmore")
			})
		}
	}
	server := id.Node(2)
	for range kills {
		goOn()
		moment := c.ports[server].Written() + rand.N(500)
		testkit.Eventually(t, "the disk is written", func() bool { return c.ports[server].Written() >= moment })
		c.powerOff(server)
		c.heldBy(5 - server)
		c.powerOn(server)
		served(5-server, server)
		server = 5 - server
	}
	goOn()
	c.Must(1, "touch", "/run/enough")
	want := c.WaitJob(1, "sqlite") + "\n" + c.WaitJob(1, "redis") + "\n" + c.WaitJob(1, "postgres") + "\n" + c.WaitJob(1, "git")
	t.Logf("%d kills; SQLite, redis, PostgreSQL and git have counted to\n%s", kills, want)
	c.Script(1, countingTools+"stop")
	return want
}

// TestCFSRootKills is TestCFSTakeoverKills with the root, which has the programs, too.
func TestCFSRootKills(t *testing.T) {
	c := startStored(t, 3, "git,postgresql,redis-server,sqlite3")
	c.convert(2, 3)
	want := c.countUnderKills(c.rootFrom)
	c.Script(1, "sync /srv/d/repo/.git") // git does not sync its last rename
	c.blackout()
	if out, err := exec.Command("sh", "-ec", `e2fsck -p -E journal_only "$0"; e2fsck -fn "$0"`, c.image).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.switchOn(1, 3)
	c.rootFrom(3, 3)
	if got := c.Script(3, countingTools+readCounts); got != want {
		t.Errorf("the disk has\n%s", got)
	}
}

// TestCFSTakeoverKills: SQLite, redis, PostgreSQL and git count on a disk whose server loses its power at random
// moments, SSI_TEST_KILLS times. None sees an error, and the disk has each count once.
func TestCFSTakeoverKills(t *testing.T) {
	testkit.Program(t, "redis-server")
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(found) == 0 {
		t.Skip("skipped: PostgreSQL is not installed")
	}
	c := startReserved(t, "2G")
	c.MountShared("rw")
	c.heldBy(2)
	want := c.countUnderKills(c.WaitServedBy)
	c.released()

	// Read from the disk, not from a cache.
	c.MountShared("rw")
	if got := c.Script(3, countingTools+readCounts); got != want {
		t.Errorf("the disk has\n%s", got)
	}
	c.heldBy(2)
	c.released()
}

// longestWrite prints, each time that it is asked to, the longest that a write with fdatasync has taken, in ms.
const longestWrite = `exec python3 -u - <<'END'
import os, time
f, most = os.open("/srv/d/file", os.O_RDWR | os.O_CREAT), 0
while True:
    begin = time.monotonic()
    os.pwrite(f, b"x" * 4096, 0)
    os.fdatasync(f)
    most = max(most, time.monotonic() - begin)
    if os.path.exists("/run/ask"):
        with open("/run/longest", "w") as answer: print(round(most * 1000), file=answer)
        os.unlink("/run/ask")
        most = 0
    time.sleep(0.002)
END`

// TestTakeoverTimes measures how long a program of a third node waits.
func TestTakeoverTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-takeover` runs it")
	}
	c := startReserved(t, "256M", harness.WithProfile("fast"))
	c.MountShared("rw")
	c.heldBy(2)
	c.StartJob(1, "writer", longestWrite)
	longest := func() int {
		ms, err := strconv.Atoi(c.Script(1, "touch /run/ask; while [ -e /run/ask ]; do sleep 0.01; done; cat /run/longest"))
		testkit.Must(t, err)
		return ms
	}
	server := id.Node(2)
	for _, event := range []struct {
		what         string
		happen, undo func(id.Node)
	}{
		{"a power cut", c.powerOff, c.powerOn},
		{"a reboot", c.Reboot, c.connect},
		{"a move", func(n id.Node) { c.Script(1, "ssi cfs move /srv/d "+(5-n).String()) }, func(id.Node) {}},
	} {
		var took []int
		for range 9 {
			longest()
			event.happen(server)
			c.heldBy(5 - server)
			took = append(took, longest())
			event.undo(server)
			c.WaitServedBy(5-server, server)
			server = 5 - server
		}
		slices.Sort(took)
		t.Logf("%s: median %d ms, at most %d ms", event.what, took[len(took)/2], took[len(took)-1])
	}
}
