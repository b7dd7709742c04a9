package cfs_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestCFSServices: systemd runs in CFS on every node, and both server and client reboot. Then the first node changes
// its root setting.
func TestCFSServices(t *testing.T) {
	testkit.Rotate(t)
	c := harness.StartServices(t, 3, vmtest.Services, nil, func(o *lab.Options) { o.CFS = true })
	const runs = "systemctl is-system-running --wait; systemctl --failed --no-legend; findmnt -N 1 -no FSTYPE /"
	for _, n := range []id.Node{1, 2} {
		c.WaitMatch(n, runs, "^running\nfuse.cfs\n$")
	}
	c.Script(2, strings.ReplaceAll(harness.InstallPackageScript, "\n", " "))
	c.Expect(nil, "greet", "^hello from node1\n$")
	for _, n := range []id.Node{2, 1} {
		c.Script(n, "echo "+n.String()+" >/srv/last")
		c.Reboot(n)
		c.WaitMatch(n, runs, "^running\nfuse.cfs\n$")
		c.WaitMatch(3, "cat /srv/last", "^"+n.String()+"\n$")
	}
	c.Script(1, `sed -i 's/^root = .*/root = "local"/' /etc/ssi/ssi.toml`)
	c.Must(1, "pkill", "-9", "-xf", "ssi node")
	c.WaitMatch(2, "ssi status", `root = "local" in ssi.toml takes effect at the next boot`)
	c.Expect(nil, "onnode 2 greet", "^hello from node2\n$")
}

// TestCFSSQLite: two nodes write to one database. With WAL they share its index by mmap.
func TestCFSSQLite(t *testing.T) {
	c := harness.StartCFS(t, 3)
	const rows = 200
	for _, mode := range []string{"delete", "wal"} {
		sql := "sqlite3 -bail -cmd '.timeout 60000' /srv/" + mode + ".db "
		c.Script(1, sql+"'pragma journal_mode="+mode+"; create table t(who, i, more); create index x on t(i, who)'")
		for _, n := range []id.Node{2, 3} {
			c.StartJob(n, mode, fmt.Sprintf(`seq %d | sed 's/.*/insert into t values(%d, &, randomblob(900));/' | %s`, rows, n, sql))
		}
		c.WaitJob(2, mode)
		c.WaitJob(3, mode)
		got := c.Script(1, sql+"'pragma integrity_check; select who, count(distinct i) from t group by who'")
		if want := fmt.Sprintf("ok\n2|%d\n3|%[1]d", rows); got != want {
			t.Errorf("%s: %q, want %q", mode, got, want)
		}
	}
}

// cfsSources makes a repository with a program that prints the sum of 1 to 40.
const cfsSources = `mkdir /srv/src; cd /srv/src; git init -q .
for i in $(seq 40); do printf '#include <stdio.h>\nint f%d(void) { return %d; }\n' $i $i >f$i.c; done
{ echo '#include <stdio.h>'; seq -f 'int f%g(void);' 40; echo 'int main(void) { printf("%d", 0'; seq -f '+f%g()' 40; echo '); }'; } >main.c
echo 'main: $(patsubst %.c,%.o,$(wildcard *.c))' >Makefile
cp -r /usr/include/linux headers
git add .; git -c user.name=Ann -c user.email=ann@example.org commit -qm sources`

// TestCFSBuild: two nodes clone and build concurrently, and each continues the other's work.
func TestCFSBuild(t *testing.T) {
	testkit.Long(t, "it clones and compiles a program")
	c := harness.StartCFS(t, 3)
	c.Script(1, cfsSources)
	for _, n := range []id.Node{2, 3} {
		c.StartJob(n, "build", fmt.Sprintf("cd /srv; git clone -q --no-local src %d; make -s -j2 -C %[1]d", n))
	}
	c.WaitJob(2, "build")
	c.WaitJob(3, "build")
	for n, other := range map[id.Node]id.Node{2: 3, 3: 2} {
		got := c.Script(n, fmt.Sprintf(`cd /srv/%d; git fsck --strict; git diff --exit-code; make -q; ./main; echo
sed -i 's/return 1;/return 101;/' f1.c; onnode %[1]d make -s; ./main`, other))
		if got != "820\n920" {
			t.Errorf("node %d, in the tree of node %d: %q", n, other, got)
		}
	}
}

// TestCFSDatabases: redis and PostgreSQL lose nothing, and see no error, when the server of their files is killed.
func TestCFSDatabases(t *testing.T) {
	c := harness.StartCFS(t, 3)
	testkit.Program(t, "redis-server")
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(found) == 0 {
		t.Skip("skipped: PostgreSQL is not installed")
	}
	const redis = "redis-server --dir /srv/redis --port 0 --unixsocket /run/redis --appendonly yes --appendfsync always --daemonize yes"
	pg := "cd /; setpriv --reuid=postgres --regid=postgres --clear-groups " + found[0] + "/"
	startPG := pg + "pg_ctl -D /srv/pg -l /srv/pg/log -o '-k /tmp -h \"\"' -w start >/dev/null"
	psql := pg + "psql -h /tmp -qAt -v ON_ERROR_STOP=1 "
	c.Script(2, "mkdir /srv/redis; "+redis+"; install -d -o postgres /srv/pg; "+pg+"initdb -k /srv/pg; "+startPG+"; "+
		psql+"-c 'create table t(i int primary key)'")
	c.WaitOutput(2, "redis-cli -s /run/redis ping", "PONG")
	c.StartJob(2, "clients", `i=0; until [ -e /run/enough ]; do i=$((i+1)); test $(redis-cli -s /run/redis incr n) = $i; `+
		psql+`-c "insert into t values($i)"; done; echo $i`)
	more := func() {
		before := c.Script(2, psql+"-c 'select count(*) from t'")
		c.WaitOutput(2, psql+"-c 'select count(*) > "+before+" + 3 from t'", "t")
	}
	for _, n := range []id.Node{1, 2, 1} {
		more()
		c.KillDaemon(n, "cfs")
	}
	more()
	c.Must(2, "touch", "/run/enough")
	last := c.WaitJob(2, "clients")

	// Acknowledged data survives a crash of the databases' node.
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.WaitState(1, 2, api.Down)
	c.Script(3, redis+"; rm /srv/pg/postmaster.pid; "+startPG)
	c.WaitOutput(3, "redis-cli -s /run/redis ping", "PONG")
	if got := c.Script(3, "redis-cli -s /run/redis get n; "+psql+"-c 'select count(*) from t'"); got != last+"\n"+last {
		t.Errorf("they have %q, and %s were confirmed", got, last)
	}
	c.Script(3, pg+"pg_ctl -D /srv/pg -w stop; "+pg+"pg_checksums -D /srv/pg")
}

// TestCFSFaults: a program writes while daemons are killed, and the node of the server is cut off, crashes and reboots.
func TestCFSFaults(t *testing.T) {
	c := harness.StartCFS(t, 3)
	c.Script(2, ": >/srv/count")
	c.StartJob(2, "counting", harness.CounterScript)
	for _, n := range []id.Node{1, 2} {
		goesOn(c, 3)
		c.KillDaemon(n, "node")
		goesOn(c, 3)
		c.Must(n, "pkill", "-9", "-P", "1", "-xf", "ssi (node|cfs)")
		c.WaitState(n, n, api.Up)
	}
	goesOn(c, 3)
	testkit.Must(t, c.Crash(c.Context(), 1))
	testkit.Eventually(t, "the nodes that hang are named", func() bool {
		out, _ := c.Try(3, "cluster", "-v")
		return strings.Contains(out, "its root hangs: the server, node 1, ")
	})
	testkit.Must(t, c.StartNode(c.Context(), 1))
	c.WaitSettled(3)
	goesOn(c, 3)
	c.Reboot(1)
	goesOn(c, 3)
	counted(c, 2, 3)

	// A clean shutdown saves the node's pending writes.
	c.Script(3, "head -c 20M /dev/zero >/srv/large")
	c.Reboot(3)
	if got := c.Script(2, "wc -c </srv/large"); got != "20971520" {
		t.Errorf("%s bytes of 20 MiB", got)
	}
}

// TestCFSCutOff: a node that is declared dead while it waits for its root joins again, and sees what has changed.
func TestCFSCutOff(t *testing.T) {
	c := harness.StartCFS(t, 3)
	c.Script(2, "echo old >/srv/file; sync /srv/file")
	c.StartJob(2, "reader", "exec 3</srv/file; until [ -e /run/now ]; do :; done; read line <&3; echo $line")
	for _, n := range []id.Node{1, 3} {
		testkit.Must(t, c.Cut(c.Context(), 2, n, false))
	}
	c.Script(1, "echo new >/srv/file")
	c.WaitState(1, 2, api.Down)
	c.Must(2, "touch", "/run/now")
	testkit.Eventually(t, "its daemon waits for the root", func() bool {
		_, status := c.Try(2, "sh", "-c", `grep -qs request_wait /proc/$(pgrep -xf "ssi node")/task/*/wchan`)
		return status == 0
	})
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitState(1, 2, api.Up)
	if got := c.WaitJob(2, "reader"); got != "new" {
		t.Errorf("the node that was cut off has read %q", got)
	}
	c.WaitMatch(2, "ssi cfs status", "evictions: 1")
}

// TestCFSDisks: a disk of any node, even one mounted inside another, is visible on all nodes until its node unmounts
// it.
func TestCFSDisks(t *testing.T) {
	c := harness.StartCFS(t, 2)
	for _, name := range []string{"a", "b"} {
		c.Script(2, "mknod /dev/"+name+" b "+harness.LoopDevice(t, harness.EmptyDisk(t).Path))
	}
	// A process that migrates to node 2 gets copies of that node's mounts.
	guest := c.Script(1, "sleep 600 >/dev/null 2>&1 & until ssi migrate 2 $! >/dev/null; do :; done; echo $!")
	c.Script(2, "mkdir /srv/a; mount -o nosuid /dev/a /srv/a; mkdir /srv/a/b; mount /dev/b /srv/a/b")
	c.WaitOutput(1, "findmnt -no FSTYPE /srv/a/b", api.KindCFS)
	c.Expect(nil, "echo one >/srv/a/b/file; onnode 2 cat /srv/a/b/file; findmnt -no OPTIONS /srv/a; onnode 2 findmnt -no FSTYPE /srv/a",
		"^one\n.*nosuid.*\nfuse.cfs\n$")
	c.Expect(nil, "cat /proc/"+guest+"/context; awk '$2 ~ \"^/srv/a\" { print $3 }' /proc/"+guest+"/mounts", "^1\n(fuse.cfs\n){2}$")
	c.KillDaemon(2, "cfs")
	c.Script(1, "echo two >>/srv/a/b/file; umount /srv/a/b") // only the server can unmount it permanently
	c.WaitOutput(1, "cat /srv/a/b/file", "one\ntwo")

	c.Script(1, "echo three >>/srv/a/b/file")
	c.Script(2, "umount /srv/a/b /srv/a")
	for _, n := range []id.Node{1, 2} {
		c.WaitOutput(n, "echo $(wc -l </proc/cluster/cfs) lines", "2 lines")
	}
	if got := c.Script(2, "mount -o x-ssi.local /dev/b /mnt; cat /mnt/file"); got != "one\ntwo\nthree" {
		t.Errorf("the disk has %q", got)
	}
}
