package upgrade_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// roomy gives a lab disk space for copies of the binary, and leases long enough for daemon restarts.
func roomy(o *lab.Options) { o.Disk, o.Profile = 1<<30, "wan" }

// releases gives the nodes a directory with versions A and B, and the files that script creates in it.
func releases(c *harness.Cluster, script string, nodes ...id.Node) string {
	const there = "/run/releases"
	dir := c.T.TempDir()
	harness.OtherVersion(c.T, dir, "A")
	harness.OtherVersion(c.T, dir, "B")
	harness.HostScript(c.T, dir, script)
	for _, n := range nodes {
		root, err := c.Root(c.Context(), n)
		testkit.Must(c.T, err)
		c.Must(n, "mount", "-m", "-t", "tmpfs", "releases", there)
		harness.HostScript(c.T, dir, "cp * "+root+there)
	}
	return there
}

// badRelease returns a prelude for the script of releases, which defines `bad NAME ROLE FAULT`.
func badRelease(t *testing.T) string {
	source, err := filepath.Abs("testdata/badrelease.c")
	testkit.Must(t, err)
	return `bad() { cc -o $1 -DROLE=\"$2\" "-DFAULT=$3" -DREAL=\"/run/releases/B\" '` + source + `'; sha256sum $1 >>SHA256SUMS; }; `
}

// rolesRun waits until, according to the kernel, all daemons and user commands on the nodes run the given version.
func rolesRun(c *harness.Cluster, letter string, nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		said := ""
		func() {
			defer func() {
				if c.T.Failed() {
					c.T.Logf("node %d runs:\n%s", n, said)
				}
			}()
			testkit.Eventually(c.T, "all roles are of version "+letter, func() bool {
				said, _ = c.Try(n, "bash", "-c", `pgrep -axf 'ssi (init|node|mount|spawn|rexecd|iod|cfs)' |
					while read pid role; do echo $role $(exec -a ssi /proc/$pid/exe version); done`)
				roles := strings.Count(said, "\n")
				return roles >= 6 && strings.Count(said, harness.Version+letter) == roles
			})
		}()
		if got := c.Script(n, "ssi version; localview ssi version"); strings.Count(got, harness.Version+letter) != 2 {
			c.T.Errorf("users of node %d have %s", n, got)
		}
	}
}

// upgradeLoad writes by the method that its argument names until /run/enough exists. It tolerates only the errors of a
// daemon restart, and prints the longest time without a success in ms.
const upgradeLoad = `import json, os, socket, subprocess, sys, time
def registry():
    s = socket.socket(socket.AF_UNIX); s.connect('/run/ssi/ssi.sock')
    try:
        s.send(json.dumps({'method': 'ssi.registry.Put', 'parameters': {'key': '/load', 'value': 'eA=='}}).encode() + b'\0')
        return b'revision' in s.recv(4096)
    except ConnectionError:
        return False
def files(f=[]):
    f[:] = f or [os.open('/srv/load', os.O_WRONLY | os.O_CREAT | os.O_APPEND)]
    os.write(f[0], b'x'); os.fsync(f[0])
    return open('/proc/self/stat').read()
def echo(s=socket.socket(socket.AF_UNIX)):
    last or s.connect('/srv/echo')
    s.send(b'x')
    assert s.recv(1) == b'x'
    return True
longest, last = 0, None
while not os.path.exists('/run/enough'):
    if globals()[sys.argv[1]]():
        last or print('works', flush=True)
        now = time.monotonic(); longest, last = max(longest, now - (last or now)), now
    time.sleep(PAUSE)
print(round(1000 * max(longest, time.monotonic() - last)))`

// loaded calls f under load: each node writes to the registry and the shared root, node 1 runs a command on node 2,
// and a process that migrated from node 1 to node 3 uses a socket on node 2. Each writer sleeps for pause seconds
// after a write. loaded returns their longest gaps between writes.
func loaded(c *harness.Cluster, pause string, f func()) (pauses string) {
	c.T.Helper()
	c.Script(1, "onall rm -f /run/enough /srv/echo; cat >/srv/load.py <<'E'\nPAUSE = "+pause+"\n"+upgradeLoad+"\nE")
	c.StartJob(2, "server", `python3 -c "import socket
l = socket.socket(socket.AF_UNIX); l.bind('/srv/echo'); l.listen(); print('works', flush=True); s, _ = l.accept()
while s.recv(1): s.send(b'x')"`)
	c.WaitOutput(2, "cat /run/server", "works")
	const load = "python3 /srv/load.py "
	jobs := []struct {
		node         id.Node
		name, script string
	}{
		{1, "registry", load + "registry"}, {2, "registry", load + "registry"}, {3, "registry", load + "registry"},
		{1, "files", load + "files"}, {1, "remote-files", "onnode 2 " + load + "files"}, {3, "socket", load + "echo"},
		{1, "moved", `sleep 1000 & migrate 3 $! >/dev/null; echo works; until [ -e /run/enough ]; do sleep 0.1; done
			kill -USR1 $!; wait $! 2>/dev/null || test $? = 138`},
	}
	for _, j := range jobs {
		c.StartJob(j.node, j.name, j.script)
		c.WaitOutput(j.node, "cat /run/"+j.name, "works")
	}
	f()
	c.Script(1, "onall touch /run/enough")
	for _, j := range jobs {
		if ms, measured := strings.CutPrefix(c.WaitJob(j.node, j.name), "works\n"); measured {
			pauses += fmt.Sprintf("%s of node %d: %s ms; ", j.name, j.node, ms)
		}
	}
	return pauses
}

// expectStableMembership fails the test if the leader has changed, or if the nodes that have ever left the cluster
// differ from crashed.
func expectStableMembership(c *harness.Cluster, crashed ...id.Node) {
	c.T.Helper()
	left := slices.DeleteFunc(c.History(1), func(tr api.Transition) bool { return tr.To != api.KCleanup })
	if !slices.EqualFunc(left, crashed, func(tr api.Transition, n id.Node) bool { return tr.Node == n }) {
		c.T.Errorf("nodes have left: %+v; want only %v", left, crashed)
	}
	c.WaitStatus(2, "init on node 1", func(s *api.ClusterStatus) bool { return s.InitNode == 1 })
}

// removedSegment attaches and removes a segment, which postpones the replacement of iod on its home node.
const removedSegment = `import ctypes, os, sys, time
libc, segment = ctypes.CDLL(None), int(sys.argv[1])
assert libc.shmat(segment, None, 0) != -1 and libc.shmctl(segment, 0, None) == 0
print('works', flush=True)
while not os.path.exists('/run/detach'): time.sleep(0.05)`

// TestRollingUpgrade: a busy cluster upgrades to another binary, and rolls back from faulty ones. The new daemons do
// not act on the node deaths in their log.
func TestRollingUpgrade(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3, roomy)
	crashed := []id.Node{2, 3}
	for _, n := range crashed {
		testkit.Must(t, c.Crash(c.Context(), n))
		c.WaitState(1, n, api.Down)
		testkit.Must(t, c.StartNode(c.Context(), n))
		c.WaitSettled(3)
	}
	dir := releases(c, badRelease(t)+`
		bad crashes node 'abort()'; bad hangs node 'pause()'; bad nomount mount 'exit(3)'; bad mute preflight 'exit(0)'
		bad foreign preflight 'exit(2)'; bad noiod iod 'exit(4)'; cp mute unlisted; bad other none ''`, 1, 2, 3)
	c.Script(1, "umount -l /sbin/ssi; cat "+dir+"/A >/sbin/ssi; sync /sbin/ssi") // a file of the shared root, as on a machine
	c.Must(1, "umount", "-l", "/sbin/ssi")
	fails := func(args, says string) {
		t.Helper()
		c.ExpectStatus(nil, "cd "+dir+"; ssi upgrade "+args, 1, "", "^upgrade: [^\n]*"+says+"[^\n]*\n$")
	}
	fails("unlisted", "cannot verify the file")
	fails("mute", "the program is not ssi; no node was changed")
	fails("foreign", "does not run on the node")
	fails("--node 7 B", "there is no node 7")
	c.ExpectStatus(nil, "setpriv --reuid 1 ssi upgrade B", 1, "^$", "only root may")
	c.Must(3, "sh", "-c", "sed -i.good '1i colour = 1' /etc/ssi/ssi.toml")
	fails("B", `\(3\): ssi \S+ would not start: /etc/ssi/ssi.toml:1:1: .*no node was changed`)
	c.Must(3, "sh", "-c", "mv /etc/ssi/ssi.toml.good /etc/ssi/ssi.toml")
	c.Must(2, "sh", "-c", "cd /var/lib/ssi; rm program.new; fallocate -l $(($(df -m --output=avail . | tail -1) - 60))M full")
	fails("B", `\(2\): /var/lib/ssi has \d+ MiB free`)
	c.Must(2, "rm", "/var/lib/ssi/full")
	c.Expect(nil, "ssi upgrade -n "+dir+"/B", `^(.* can be upgraded from \S+A to \S+B.\n){3}$`)
	fails("noiod", `its iod daemon exited: .*; 0 of 3`)

	t.Log(loaded(c, "0.3", func() {
		fails("--node 1 crashes", `its node daemon exited: .*; the node still runs \S+A; 0 of 1`)
		fails("hangs", `\(2\): the node daemon was not ready within 6s.*; the node still runs \S+A; 0 of 3`)
		fails("--node 3 nomount", `its mount daemon exited: .*3; the node still runs \S+A`)
		rolesRun(c, "A", 1, 2, 3)
		c.Expect(nil, "ssi upgrade --node 3 "+dir+"/B", `\[1/1\] \S+ \(3\) runs \S+B`)
		c.ExpectStatus(nil, "ssi doctor --cluster", 1, `versions of ssi differ: \S+A on 1-2; \S+B on 3\n`, "^$")
		c.StartJob(3, "segment", `python3 -c "`+removedSegment+`" `+c.Script(2, "ipcmk -M 1 | tr -dc 0-9"))
		c.WaitOutput(3, "cat /run/segment", "works")
		c.Expect(nil, "ssi upgrade "+dir+"/B", `(?s)\(3\) already runs this version.*\[2/2\] \S+ \(1\) runs.*\(2\): still running the old version of iod;`)
		fails("other", "would be two versions behind")
		c.Must(3, "touch", "/run/detach")
		rolesRun(c, "B", 1, 2, 3)
	}))
	c.Script(3, "mountpoint /sbin/ssi")

	pid := c.Script(2, "setsid sleep 1000 >/dev/null 2>&1 </dev/null & echo $!")
	c.Expect(nil, "ssi upgrade --drain --node 2 "+dir+"/A", pid+" has moved to node [13]")
	c.Script(1, "kill "+pid)
	rolesRun(c, "A", 2)
	c.WaitSettled(3)
	expectStableMembership(c, crashed...)
	for _, role := range []string{"node", "cfs", "mount", "rexecd"} { // the new PID 1 has inherited all state
		c.KillDaemon(3, role)
	}
	c.WaitOutput(3, "onnode 2 cat /srv/load", "xxx")
	c.Reboot(3)
}

// TestUpgradeAmongServices: services keep running, including those on the leader, and PID 1 outside their namespace is
// also upgraded.
func TestUpgradeAmongServices(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		harness.OtherVersion(t, root+"/srv", "B")
		harness.AddNapService(t)(root)
	}, roomy)
	c.WaitSystemd(2)
	c.Script(1, "systemctl enable nap; ssi service place nap init")
	c.WaitMatch(1, "pgrep -xf '/bin/sleep 9999'", `^\d+\n$`)
	before := c.Script(1, "pgrep -xf '/bin/sleep 9999'")
	c.Script(2, "ssi upgrade /srv/B")
	rolesRun(c, "B", 1, 2)
	c.WaitMatch(1, "ssi services ssi version", harness.Version+"B")
	if after := c.Script(1, "pgrep -xf '/bin/sleep 9999'"); after != before {
		t.Errorf("the service was process %s, and is %s", before, after)
	}
	testkit.Eventually(t, "both roles init have followed", func() bool { return strings.Count(c.ConsoleLog(1), "re-executed") == 2 })
	expectStableMembership(c)
}

// TestUpgradeOfFew upgrades a single node, whose PID 1 once fails to execute the binary, and a witness.
func TestUpgradeOfFew(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 1, roomy, harness.WithProfile("lan"))
	c.Must(1, "ssi", "upgrade", releases(c, "", 1)+"/B")
	rolesRun(c, "B", 1)
	c.Must(1, "bash", "-ec", "chmod -x /var/lib/ssi/program; kill -RTMIN+25 1")
	c.WaitLog(1, "PID 1 cannot execute the new binary: permission denied")
	c.Must(1, "chmod", "+x", "/var/lib/ssi/program")
	c.Must(1, "ssi", "upgrade", "/run/releases/A") // uses the connections that PID 1 had paused
	rolesRun(c, "A", 1)
	c.Must(1, "bash", "-ec", "kill -RTMIN+25 1; for i in {1..200}; do kill -HUP 1; sleep 0.001; done") // `telinit q`
	testkit.Eventually(t, "PID 1 has gone on", func() bool { return strings.Count(c.ConsoleLog(1), "re-executed") == 3 })

	c = harness.Start(t, 3, roomy, harness.WithName("witness"))
	c.BecomeWitness(3)
	if out := c.Must(1, "ssi", "upgrade", releases(c, "", 1)+"/B"); !strings.Contains(out, "[3/3]") {
		t.Errorf("the witness is left out: %s", out)
	}
}

// TestUpgradeInterrupted: a node continues its upgrade without the command, and blocks the upgrades of other nodes
// until it dies.
func TestUpgradeInterrupted(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, roomy)
	dir := releases(c, badRelease(t)+`bad slow node 'while (access("/run/go", F_OK)) usleep(1000)'; bad stuck mount 'pause()'`, 1, 2, 3)
	c.StartJob(1, "upgrade", "ssi upgrade --drain --node 2 "+dir+"/slow")
	c.WaitLog(2, "switching to the new binary")
	c.Must(1, "pkill", "-9", "-f", "^ssi upgrade")
	c.Must(2, "touch", "/run/go")
	c.WaitLog(2, "version switch finished", harness.Version+"B")
	c.WaitSettled(3)

	c.StartJob(1, "upgrade", "ssi upgrade --node 3 "+dir+"/stuck")
	c.WaitOutput(1, "clreg get "+api.KeyUpgrade, `"node":3`)
	c.MustFail(1, 1, []string{"node 3 is being upgraded", "the node still runs " + harness.Version + "A"}, "ssi", "upgrade", "--node", "1", dir+"/B")
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.MustFail(1, 1, []string{"the quorum cannot spare"}, "ssi", "upgrade", dir+"/B")
	c.Expect(nil, "ssi upgrade --force "+dir+"/B", `(?s)\(3\) is DOWN and is skipped.*\(1\) runs \S+B`)
}

// TestUpgradeFaults: a node loses its network or its daemon in the middle of a switch. It ends up with one version, and
// takes the next upgrade.
func TestUpgradeFaults(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, roomy)
	dir := releases(c, badRelease(t)+`bad slow node 'for (symlink(".", "/run/tried"); access("/run/go", F_OK);) usleep(1000)'`, 1, 2)
	upgrade := "ssi upgrade --node 2 " + dir
	c.StartJob(1, "cut", upgrade+"/slow || :")
	c.Must(2, "sh", "-c", "until [ -e /run/tried ]; do sleep 0.01; done")
	testkit.Must(t, errors.Join(c.Cut(c.Context(), 2, 1, false), c.Cut(c.Context(), 2, 3, false)))
	c.Must(2, "touch", "/run/go")
	c.WaitState(1, 2, api.Down)
	testkit.Must(t, errors.Join(c.Heal(c.Context(), 2, 1), c.Heal(c.Context(), 2, 3)))
	if said := c.WaitJob(1, "cut"); !strings.Contains(said, "the node still runs "+harness.Version+"A") {
		t.Errorf("the command says: %s", said)
	}
	c.WaitSettled(3)
	rolesRun(c, "A", 2)

	for _, moment := range []struct{ letter, is string }{
		{"B", "grep -q forth /run/ssi/upgrade.json"},
		{"A", "! [ /sbin/ssi -ef /proc/$p/exe ]"},
	} {
		c.StartJob(2, "killer", `localview sh -c 'p=$(pgrep -xf "ssi node"); echo waits; until `+moment.is+`; do sleep 0.002; done; kill -9 $p || :'`)
		c.WaitOutput(2, "cat /run/killer", "waits")
		t.Log(c.Script(1, upgrade+"/"+moment.letter+" 2>&1 || :"))
		c.WaitJob(2, "killer")
		c.WaitMatch(1, upgrade+"/"+moment.letter+" && echo done", "done")
		rolesRun(c, moment.letter, 2)
	}
}

// TestUpgradeUnderCommands: user commands succeed and run exactly once during an upgrade, and when daemons are killed.
func TestUpgradeUnderCommands(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: a daemon has to start before a connection times out; `make test-all` runs it")
	}
	c := harness.Start(t, 3, roomy)
	dir := releases(c, "", 3)
	jobs := map[string]string{"onnode": "onnode 2 sh -c 'echo >>/run/each'", "onall": "onall true",
		"questions": "cluster; clreg ls /; localview ssi ps"}
	for name, script := range jobs {
		c.StartJob(3, name, "n=0; until [ -e /run/enough ]; do n=$((n+1)); { "+script+"; } >/dev/null; done; echo $n")
	}
	c.Must(3, "ssi", "upgrade", dir+"/B")
	for i := range 10 {
		n := id.Node(2 + i%2)
		c.KillDaemon(n, "node")
		c.Script(n, "onall true")
	}
	c.Must(3, "touch", "/run/enough")
	for name := range jobs {
		c.WaitJob(3, name)
	}
	c.ExpectEqual("the count of commands", c.Script(2, "wc -l </run/each"), c.WaitJob(3, "onnode"))
}

// TestUpgradeTimes measures the longest pauses of writers.
func TestUpgradeTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: `make bench-upgrade` measures this")
	}
	c := harness.StartCFS(t, 3, roomy, harness.WithProfile("lan"))
	dir := releases(c, "", 1)
	t.Log("without an upgrade:", loaded(c, "0.01", func() { c.Script(1, "sleep 5") }))
	for letter := range strings.FieldsSeq("B A B A B") {
		t.Log(loaded(c, "0.01", func() { t.Log(c.Script(1, "ssi upgrade "+dir+"/"+letter+" | grep after")) }))
		rolesRun(c, letter, 1, 2, 3)
	}
	expectStableMembership(c)
}
