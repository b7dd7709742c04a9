package storage_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// smallRoot creates a root with a few of the host's programs.
func smallRoot(t *testing.T) string {
	dir, programs := t.TempDir(), ""
	for name := range strings.FieldsSeq("sh bash cat cp dd findmnt flock git grep head ls mkdir mknod mount mv rm " +
		"kill pgrep script setpriv setsid sleep sqlite3 stat sync tar touch wc") {
		programs += " " + testkit.Program(t, name)
	}
	harness.HostScript(t, dir, `chmod 755 .; mkdir -p dev etc proc root run srv sys tmp usr/{bin,sbin,lib,lib64} var/{lib,log,tmp}
ln -s usr/* .; cp /etc/{passwd,group,os-release} etc; cp`+programs+` usr/bin
cp --parents $(ldd usr/bin/* $ssi 2>/dev/null | grep -o '/[^ ]*\.so[^ ]*' | sort -u) .`)
	return dir
}

// writers returns programs whose files must be consistent with each other. Each runs until /enough exists; flock keeps
// them from starving.
func writers() map[string]string {
	return map[string]string{
		"bank": `flock /srv/teller sqlite3 /srv/bank "BEGIN IMMEDIATE;
UPDATE accounts SET sum = sum - 7 WHERE id = $i % 999 + 1; UPDATE accounts SET sum = sum + 7 WHERE id = 1000; COMMIT"`,
		"git":    `cd /srv/git; flock /srv/turn sh -ec "echo $$ $i >a; cp a z; git add a z; git commit -qm $i"`,
		"rename": `flock /srv/ball sh -ec 'mv /etc/ball /var/ball || mv /var/ball /etc/ball' 2>/dev/null`,
		// Across a disk, the root and the registry.
		"chain": `for f in /srv/d/chain$n /etc/chain$n; do echo >>$f; sync $f; done; clreg put /chain$n $i >/dev/null`,
	}
}

const (
	beforeWriters = `cd /srv; mkdir /etc/ball /backup; touch /etc/ball/in /backup/older; git init -q git
git -C git config user.name a; git -C git config user.email a@example.org; git -C git config maintenance.auto false
sqlite3 bank 'CREATE TABLE accounts AS SELECT value id, 100 sum, randomblob(3000) FROM generate_series(1, 1000)'
clreg put /app/key value; clreg put --lease $(clreg lease grant 1h) /app/alive yes
addnode 52:54:00:77:00:09 --node 9 --name spare; ssi port add 8080; ssi socket share 6379; loadlevel -n 1 on`
	afterWriters = `set -x; cd /srv
test "$(sqlite3 bank 'SELECT *, (SELECT sum(sum) || (max(sum) > 100) FROM accounts) FROM pragma_integrity_check')" = 'ok|1000001'
git -C git fsck --strict; test "$(git -C git show HEAD:a)" = "$(git -C git show HEAD:z)"
test $(ls /*/ball/in | wc -l) = 1
for n in 2 3; do
	disk=$(wc -l <d/chain$n) root=$(wc -l </etc/chain$n) key=$(clreg get /chain$n)
	test $((disk >= root && root >= key && key + 1 >= disk)) = 1
done
test ! -e /later -a ! -e /backup/older; test "$(clreg ls /app/)" = /app/key
clustertab | grep spare; ssi port | grep 8080; ssi socket | grep 6379; loadlevel -n 1 | grep -w on`
)

// writersGoOn waits until each writer has completed two more rounds.
func writersGoOn(c *harness.Cluster) {
	c.T.Helper()
	for _, n := range []id.Node{2, 3} {
		c.Script(n, `for f in /run/writer-*; do more=$(($(wc -l <$f) + 2))
until [ $(wc -l <$f) -ge $more ]; do if grep -B5 status $f; then exit 1; fi; sleep 0.05; done; done`)
	}
}

// oneLine checks that a script fails with a one-line message from snapshot or restore.
func oneLine(c *harness.Cluster, script, says string) {
	c.T.Helper()
	c.ExpectStatus(nil, script, 1, "^$", `^(snapshot|restore): [^\n]*`+regexp.QuoteMeta(says)+`[^\n]*\n$`)
}

// stalledSnapshot has node 3 write a snapshot to a pipe that is not read until /run/go exists. It is saved as
// /backup/slow.
func stalledSnapshot(c *harness.Cluster) {
	c.T.Helper()
	c.Script(3, "rm -f /run/go /run/slow")
	c.StartJob(3, "slow", `bash -o pipefail -c "ssi snapshot --all-disks --exclude '/backup/*' --progress - |
{ dd count=1 status=none; echo begun >&2; until [ -e /run/go ]; do sleep 0.1; done; cat; } >/backup/slow"`)
	c.WaitOutput(3, "cat /run/slow", "begun")
}

// TestCFSRestore: a busy cluster is saved, destroyed and restored.
func TestCFSRestore(t *testing.T) {
	dir := t.TempDir()
	harness.HostScript(t, dir, testkit.Program(t, "mkfs.ext4")+" -q disk 256M")
	device := harness.LoopDevice(t, dir+"/disk")
	c := harness.StartCFS(t, 3, func(o *lab.Options) { o.Root = smallRoot(t) })
	c.AttachDisk(device, 2)
	c.MountShared("rw")
	c.Script(1, beforeWriters)
	for _, n := range []id.Node{2, 3} {
		for name, turn := range writers() {
			c.StartJob(n, "writer-"+name, fmt.Sprintf("n=%d i=0; until [ -e /enough ]; do i=$((i+1)); %s; echo; sleep 0.02; done", n, turn))
		}
	}
	writersGoOn(c)
	stalledSnapshot(c)
	c.Script(1, "touch /later; clreg put /app/later yes")
	oneLine(c, "ssi snapshot /backup/second", "node 3 is taking a snapshot")
	writersGoOn(c)
	c.WaitOutput(3, `grep -E "in [2-5][0-9]s" /run/slow`, "/s") // longer than the idle timeout of a CFS connection
	c.Script(3, "touch /run/go")
	if said := c.WaitJob(3, "slow"); !regexp.MustCompile(`(?s)/s\n.*: the registry, /, /srv/d\.$`).MatchString(said) {
		t.Errorf("it says: %s", said)
	}
	c.Script(1, "touch /enough")
	testkit.WriteFile(t, dir+"/snapshot", c.RunLogin(1, "", "cat", "/backup/slow").Stdout, 0o600)
	c.Expect(nil, "ssi snapshot --exclude /backup /dev/null", "not included in the snapshot: /srv/d")
	stranger := c.RunLogin(3, "", "tar", "-cC", "/var/lib/ssi", "--exclude=root", "--warning=none", ".").Stdout

	fails := func(says string, fault func()) {
		stalledSnapshot(c)
		fault()
		c.Script(3, "touch /run/go")
		c.WaitOutput(3, "cat /run/slow", "status")
		c.Expect(nil, "onnode 3 cat /run/slow", "no snapshot was taken: "+says+".*\nstatus 1")
		oneLine(c, "ssi snapshot --verify /backup/slow", "it is truncated")
	}
	fails("/ of node 1: its server is down", func() { c.KillDaemon(1, "cfs") })
	fails("/srv/d of node 2: its server is down", func() {
		testkit.Must(t, c.Crash(c.Context(), 2))
		c.WaitState(3, 2, api.Down)
	})
	for _, n := range []id.Node{3, 1} {
		testkit.Must(t, c.Crash(c.Context(), n))
	}
	restoredCluster(t, dir, stranger)
}

// TestSnapshot checks a snapshot that is written into the root itself, and the error cases.
func TestSnapshot(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2, func(o *lab.Options) { o.Root = smallRoot(t) })
	c.Expect(nil, `mkdir /backup; cd /backup; onnode 2 ssi snapshot own; ssi snapshot --registry - >keys 2>/dev/null; stat -c %a *
ssi snapshot --verify --json - <own; tar tf own | grep -E '^root/(backup|var/lib/ssi|.cfs)/'`,
		`(?s)^Saved .*: the registry, /.\n600\n600\n.*"sha256".*}\nroot/backup/\nroot/var/lib/ssi/\n$`)
	c.Script(1, "mkdir /run/small; mount -t tmpfs -o size=2M small /run/small")
	const nobody = "setpriv --reuid=65534 "
	for script, says := range map[string]string{
		"ssi snapshot own":                                 "own exists",
		"ssi snapshot no/such":                             "no such file",
		"ssi snapshot /run/small/a":                        "no space left",
		"ssi snapshot --disk /usr a":                       `"/usr" is not the mount point of a CFS disk`,
		nobody + "ssi snapshot -":                          "only root",
		"script -qec 'ssi snapshot -' /dev/null >&2":       "cannot be written to a terminal",
		nobody + "ssi restore own a":                       "only root",
		"ssi restore own /etc":                             "/etc is not empty",
		"ssi restore own /run/small":                       "no space left",
		"ssi restore keys a":                               "the snapshot has no files",
		"ssi restore --registry keys":                      "--force",
		"ssi restore /bin/sh a":                            "not an ssi snapshot",
		"head -c 1000000 own | ssi restore - /run/small/a": "it is truncated after 1000000 bytes",
	} {
		oneLine(c, "cd /backup; "+script, says)
	}
	c.Expect(nil, "ssi snapshot - | head -c 8; echo; ls -A /backup /run/small", "^manifest\n/backup:\nkeys\nown\n\n/run/small:\n$")
	c.Expect(nil, "ssi restore /backup/own /run/new; cat /run/new/var/lib/ssi/cluster.json", `(?s)^Restored .*"10.85.0.1:`)
}

// restoredCluster runs a cluster restored from dir/snapshot. stranger is an archive of a former node's state.
func restoredCluster(t *testing.T, dir, stranger string) {
	// A lab makes links and a cluster of its own, whose state is replaced.
	harness.HostScript(t, dir, "$ssi restore snapshot new; mv new/var/lib/ssi new/restored; rm -r new/usr/lib/ssi")
	c := harness.StartCFS(t, 1, harness.WithName("restored"), func(o *lab.Options) { o.Root = dir + "/new" })
	become := func(n id.Node, state string) {
		if got := c.RunCommand(n, true, state, "sh", "-ec", "cd /var/lib/ssi; rm -rf raft; tar x"); got.Status != 0 {
			t.Fatalf("%+v", got)
		}
		testkit.Must(t, c.Crash(c.Context(), n))
		testkit.Must(t, c.StartNode(c.Context(), n))
	}
	become(1, c.RunLogin(1, "", "tar", "-cC", "/restored", ".").Stdout)
	c.WaitOutput(1, "clustername", harness.LabName(t))
	for range 2 {
		_, err := c.Add(c.Context())
		testkit.Must(t, err)
	}
	c.WaitSettled(3)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, afterWriters)

	become(3, stranger)
	testkit.Eventually(t, "the former node is refused", func() bool { return strings.Contains(c.ConsoleLog(1), "bad certificate") })
	c.WaitState(1, 3, api.Down)
}

// TestSnapshotOfRegistry: without a CFS root, snapshot reports that limit, and a registry snapshot turns a running
// machine into a first node.
func TestSnapshotOfRegistry(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1, harness.WithProfile("lan"))
	c.ExpectStatus(nil, "clreg put /a old; ssi snapshot /srv/s; clreg put /a new", 0, ": the registry.\n", "has no files")
	c.Must(1, "ssi", "restore", "--registry", "--force", "/srv/s")
	testkit.Eventually(t, "the key is back", func() bool {
		out, _ := c.Try(1, "clreg", "get", "/a")
		return out == "old\n"
	})
}
