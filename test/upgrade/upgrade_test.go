package test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
)

// otherVersion makes DIR/LETTER, which is the program under test with that letter in its version.
func otherVersion(t *testing.T, dir, letter string) {
	t.Helper()
	b, err := os.ReadFile(binary)
	testkit.Must(t, err)
	testkit.WriteFile(t, dir+"/"+letter, bytes.ReplaceAll(b, []byte(version+"A"), []byte(version+letter)), 0o755)
	besideLab(t, dir, "sha256sum "+letter+" >>SHA256SUMS")
}

// roomy is a lab with room for copies of the program, whose daemons have time to start.
func roomy(o *lab.Options) { o.Disk, o.Profile = 1<<30, "wan" }

// releases gives nodes a directory with the versions A and B, and what a script makes there.
func (c *cluster) releases(script string, nodes ...id.Node) string {
	const there = "/run/releases"
	dir := c.t.TempDir()
	otherVersion(c.t, dir, "A")
	otherVersion(c.t, dir, "B")
	besideLab(c.t, dir, script)
	for _, n := range nodes {
		root, err := c.Root(c.ctx(), n)
		testkit.Must(c.t, err)
		c.do(n, "mount", "-m", "-t", "tmpfs", "releases", there)
		besideLab(c.t, dir, "cp * "+root+there)
	}
	return there
}

// badRelease begins such a script with the function `bad NAME ROLE FAULT`.
func badRelease(t *testing.T) string {
	source, err := filepath.Abs("testdata/badrelease.c")
	testkit.Must(t, err)
	return `bad() { cc -o $1 -DROLE=\"$2\" "-DFAULT=$3" -DREAL=\"/run/releases/B\" '` + source + `'; sha256sum $1 >>SHA256SUMS; }; `
}

// rolesRun waits until the kernel says that all roles of nodes, and the commands of users, are of a version.
func (c *cluster) rolesRun(letter string, nodes ...id.Node) {
	c.t.Helper()
	for _, n := range nodes {
		said := ""
		func() {
			defer func() {
				if c.t.Failed() {
					c.t.Logf("node %d runs:\n%s", n, said)
				}
			}()
			testkit.Eventually(c.t, "all roles are of version "+letter, func() bool {
				said, _ = c.try(n, "bash", "-c", `pgrep -axf 'ssi (init|node|mount|spawn|rexecd|iod|cfs)' |
					while read pid role; do echo $role $(exec -a ssi /proc/$pid/exe version); done`)
				roles := strings.Count(said, "\n")
				return roles >= 6 && strings.Count(said, version+letter) == roles
			})
		}()
		if got := c.user(n, "ssi version; localview ssi version"); strings.Count(got, version+letter) != 2 {
			c.t.Errorf("users of node %d have %s", n, got)
		}
	}
}

// upgradeLoad writes, until /run/enough is there, in a way that its argument names. It fails at any error but those of
// a daemon that starts anew, and prints the longest time without a success in ms.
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

// loaded calls f while each node writes to the registry and to the shared root, a command of node 1 runs on node 2, a
// process of node 1 has moved to node 3, and that talks to a socket of node 2. Each rests for pause
// seconds after a write. It returns their longest times without one.
func (c *cluster) loaded(pause string, f func()) (pauses string) {
	c.t.Helper()
	c.user(1, "onall rm -f /run/enough /srv/echo; cat >/srv/load.py <<'E'\nPAUSE = "+pause+"\n"+upgradeLoad+"\nE")
	c.behind(2, "server", `python3 -c "import socket
l = socket.socket(socket.AF_UNIX); l.bind('/srv/echo'); l.listen(); print('works', flush=True); s, _ = l.accept()
while s.recv(1): s.send(b'x')"`)
	c.userSees(2, "cat /run/server", "works")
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
		c.behind(j.node, j.name, j.script)
		c.userSees(j.node, "cat /run/"+j.name, "works")
	}
	f()
	c.user(1, "onall touch /run/enough")
	for _, j := range jobs {
		if ms, measured := strings.CutPrefix(c.ends(j.node, j.name), "works\n"); measured {
			pauses += fmt.Sprintf("%s of node %d: %s ms; ", j.name, j.node, ms)
		}
	}
	return pauses
}

// nobodyLeft fails if a node has ever left the cluster, or init is not where it began.
func (c *cluster) nobodyLeft() {
	c.t.Helper()
	for _, tr := range c.history(1) {
		if tr.To == api.KCleanup {
			c.t.Errorf("a node has left: %+v", tr)
		}
	}
	c.await(2, "init on node 1", func(s *api.ClusterStatus) bool { return s.InitNode == 1 })
}

// TestRollingUpgrade: a cluster in full work goes over to another program, and back from those that fail.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	c := startCFS(t, 3, roomy)
	dir := c.releases(badRelease(t)+`
		bad crashes node 'abort()'; bad hangs node 'pause()'; bad nomount mount 'exit(3)'; bad mute preflight 'exit(0)'
		bad foreign preflight 'exit(2)'; bad noiod iod 'exit(4)'; cp mute unlisted; bad other none ''`, 1, 2, 3)
	c.user(1, "umount -l /sbin/ssi; cat "+dir+"/A >/sbin/ssi; sync /sbin/ssi") // a file of the shared root, as on a machine
	c.do(1, "umount", "-l", "/sbin/ssi")
	fails := func(args, says string) {
		t.Helper()
		c.stockFails(nil, "cd "+dir+"; ssi upgrade "+args, 1, "", "^upgrade: [^\n]*"+says+"[^\n]*\n$")
	}
	fails("unlisted", "nothing vouches for it")
	fails("mute", "the program is not ssi; no node was changed")
	fails("foreign", "does not run there")
	fails("--node 7 B", "node 7 is not UP")
	c.stockFails(nil, "setpriv --reuid 1 ssi upgrade B", 1, "^$", "only root may")
	c.do(3, "sh", "-c", "sed -i.good '1i colour = 1' /etc/ssi/ssi.toml")
	fails("B", `\(3\): ssi \S+ would not start: /etc/ssi/ssi.toml:1:1: .*no node was changed`)
	c.do(3, "sh", "-c", "mv /etc/ssi/ssi.toml.good /etc/ssi/ssi.toml")
	c.do(2, "sh", "-c", "cd /var/lib/ssi; rm program.new; fallocate -l $(($(df -m --output=avail . | tail -1) - 60))M full")
	fails("B", `\(2\): /var/lib/ssi has \d+ MiB free`)
	c.do(2, "rm", "/var/lib/ssi/full")
	c.stock(nil, "ssi upgrade -n "+dir+"/B", `^(.* can go from \S+A to \S+B.\n){3}$`)
	fails("noiod", `its role iod ended: .*; 0 of 3`)

	t.Log(c.loaded("0.3", func() {
		fails("--node 1 crashes", `its role node ended: .*; it goes on with \S+A; 0 of 1`)
		fails("hangs", `\(2\): its daemon did not serve within 6s.*; it goes on with \S+A; 0 of 3`)
		fails("--node 3 nomount", `its role mount ended: .*3; it goes on with \S+A`)
		c.rolesRun("A", 1, 2, 3)
		c.stock(nil, "ssi upgrade --node 3 "+dir+"/B", `\[1/1\] \S+ \(3\) runs \S+B`)
		c.stockFails(nil, "ssi doctor --cluster", 1, `versions of ssi differ: \S+A on 1-2; \S+B on 3\n`, "^$")
		c.stock(nil, "ssi upgrade "+dir+"/B", `(?s)\(3\) runs it already.*\[2/2\] \S+ \(1\) runs.*\(2\): processes depend on iod and rexecd`)
		fails("other", "would be two versions behind")
	}))
	c.rolesRun("B", 1, 2, 3)
	c.user(3, "mountpoint /sbin/ssi")

	pid := c.user(2, "setsid sleep 1000 >/dev/null 2>&1 </dev/null & echo $!")
	c.stock(nil, "ssi upgrade --drain --node 2 "+dir+"/A", pid+" has moved to node [13]")
	c.user(1, "kill "+pid)
	c.rolesRun("A", 2)
	c.settle(3)
	c.nobodyLeft()
	for _, role := range []string{"node", "cfs", "mount", "rexecd"} { // the new PID 1 has all that the former had
		c.killRole(3, role)
	}
	c.userSees(3, "onnode 2 cat /srv/load", "xxx")
	c.reboot(3)
}

// addNap gives a Debian the service nap.
func addNap(t *testing.T) func(root string) {
	return func(root string) {
		testkit.WriteFile(t, root+"/etc/systemd/system/nap.service", "[Service]\nExecStart=/bin/sleep 9999\n[Install]\nWantedBy=multi-user.target\n", 0o644)
	}
}

// TestUpgradeAmongServices: they go on, also those of init; and PID 1 outside of their namespace follows.
func TestUpgradeAmongServices(t *testing.T) {
	t.Parallel()
	c := startServices(t, 2, vmtest.Services, func(root string) {
		otherVersion(t, root+"/srv", "B")
		addNap(t)(root)
	}, roomy)
	c.started(2)
	c.user(1, "systemctl enable nap; ssi service place nap init")
	c.says(1, "pgrep -xf '/bin/sleep 9999'", `^\d+\n$`)
	before := c.user(1, "pgrep -xf '/bin/sleep 9999'")
	c.user(2, "ssi upgrade /srv/B")
	c.rolesRun("B", 1, 2)
	c.says(1, "ssi services ssi version", version+"B")
	if after := c.user(1, "pgrep -xf '/bin/sleep 9999'"); after != before {
		t.Errorf("the service was process %s, and is %s", before, after)
	}
	testkit.Eventually(t, "both roles init have followed", func() bool { return strings.Count(c.console(1), "executed anew") == 2 })
	c.nobodyLeft()
}

// TestUpgradeOfFew: a node alone, whose PID 1 also fails to execute a program once; and a witness.
func TestUpgradeOfFew(t *testing.T) {
	t.Parallel()
	c := start(t, 1, roomy, profile("lan"))
	c.do(1, "ssi", "upgrade", c.releases("", 1)+"/B")
	c.rolesRun("B", 1)
	c.do(1, "bash", "-ec", "chmod -x /var/lib/ssi/program; kill -RTMIN+25 1")
	c.awaitLog(1, "PID 1 cannot execute it: permission denied")
	c.do(1, "chmod", "+x", "/var/lib/ssi/program")
	c.do(1, "ssi", "upgrade", "/run/releases/A") // by the links that it had paused
	c.rolesRun("A", 1)
	c.do(1, "bash", "-ec", "kill -RTMIN+25 1; for i in {1..200}; do kill -HUP 1; sleep 0.001; done") // `telinit q`
	testkit.Eventually(t, "PID 1 has gone on", func() bool { return strings.Count(c.console(1), "executed anew") == 3 })

	c = start(t, 3, roomy, named("witness"))
	c.becomeWitness(3)
	if out := c.do(1, "ssi", "upgrade", c.releases("", 1)+"/B"); !strings.Contains(out, "[3/3]") {
		t.Errorf("the witness is left out: %s", out)
	}
}

// TestUpgradeInterrupted: a node goes on without the command, keeps others from their turns, and frees them by its death.
func TestUpgradeInterrupted(t *testing.T) {
	t.Parallel()
	c := start(t, 3, roomy)
	dir := c.releases(badRelease(t)+`bad slow node 'while (access("/run/go", F_OK)) usleep(1000)'; bad stuck mount 'pause()'`, 1, 2, 3)
	c.behind(1, "upgrade", "ssi upgrade --drain --node 2 "+dir+"/slow")
	c.awaitLog(2, "switching to another program")
	c.do(1, "pkill", "-9", "-f", "^ssi upgrade")
	c.do(2, "touch", "/run/go")
	c.awaitLog(2, "the switch is over", version+"B")
	c.settle(3)

	c.behind(1, "upgrade", "ssi upgrade --node 3 "+dir+"/stuck")
	c.userSees(1, "clreg get "+api.KeyUpgrade, `"node":3`)
	c.fails(1, 1, []string{"node 3 is being upgraded", "it goes on with " + version + "A"}, "ssi", "upgrade", "--node", "1", dir+"/B")
	testkit.Must(t, c.Crash(c.ctx(), 3))
	c.state(1, 3, api.Down)
	c.fails(1, 1, []string{"the quorum cannot spare"}, "ssi", "upgrade", dir+"/B")
	c.stock(nil, "ssi upgrade --force "+dir+"/B", `(?s)\(3\) is DOWN, and is left out.*\(1\) runs \S+B`)
}

// TestUpgradeFaults: a node loses its network or its daemon in the middle of a switch. It ends up with one version, and
// takes the next upgrade.
func TestUpgradeFaults(t *testing.T) {
	t.Parallel()
	c := start(t, 3, roomy)
	dir := c.releases(badRelease(t)+`bad slow node 'for (symlink(".", "/run/tried"); access("/run/go", F_OK);) usleep(1000)'`, 1, 2)
	upgrade := "ssi upgrade --node 2 " + dir
	c.behind(1, "cut", upgrade+"/slow || :")
	c.do(2, "sh", "-c", "until [ -e /run/tried ]; do sleep 0.01; done")
	testkit.Must(t, errors.Join(c.Cut(c.ctx(), 2, 1, false), c.Cut(c.ctx(), 2, 3, false)))
	c.do(2, "touch", "/run/go")
	c.state(1, 2, api.Down)
	testkit.Must(t, errors.Join(c.Heal(c.ctx(), 2, 1), c.Heal(c.ctx(), 2, 3)))
	if said := c.ends(1, "cut"); !strings.Contains(said, "it goes on with "+version+"A") {
		t.Errorf("the command says: %s", said)
	}
	c.settle(3)
	c.rolesRun("A", 2)

	for _, moment := range []struct{ letter, is string }{
		{"B", "grep -q forth /run/ssi/upgrade.json"},
		{"A", "! [ /sbin/ssi -ef /proc/$p/exe ]"},
	} {
		c.behind(2, "killer", `localview sh -c 'p=$(pgrep -xf "ssi node"); echo waits; until `+moment.is+`; do sleep 0.002; done; kill -9 $p || :'`)
		c.userSees(2, "cat /run/killer", "waits")
		t.Log(c.user(1, upgrade+"/"+moment.letter+" 2>&1 || :"))
		c.ends(2, "killer")
		c.says(1, upgrade+"/"+moment.letter+" && echo done", "done")
		c.rolesRun(moment.letter, 2)
	}
}

// TestUpgradeUnderCommands: what users type meanwhile works, and runs once; so it does when daemons are killed.
func TestUpgradeUnderCommands(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: a daemon has to start before a connection times out; `make test-race` runs it")
	}
	c := start(t, 3, roomy)
	dir := c.releases("", 3)
	jobs := map[string]string{"onnode": "onnode 2 sh -c 'echo >>/run/each'", "onall": "onall true",
		"questions": "cluster; clreg ls /; localview ssi ps"}
	for name, script := range jobs {
		c.behind(3, name, "n=0; until [ -e /run/enough ]; do n=$((n+1)); { "+script+"; } >/dev/null; done; echo $n")
	}
	c.do(3, "ssi", "upgrade", dir+"/B")
	for i := range 10 {
		n := id.Node(2 + i%2)
		c.killRole(n, "node")
		c.user(n, "onall true")
	}
	c.do(3, "touch", "/run/enough")
	for name := range jobs {
		c.ends(3, name)
	}
	c.hears("the count of commands", c.user(2, "wc -l </run/each"), c.ends(3, "onnode"))
}

// TestUpgradeTimes measures the longest pauses of writers.
func TestUpgradeTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: `make bench-upgrade` measures this")
	}
	c := startCFS(t, 3, roomy, profile("lan"))
	dir := c.releases("", 1)
	t.Log("without an upgrade:", c.loaded("0.01", func() { c.user(1, "sleep 5") }))
	for _, letter := range strings.Fields("B A B A B") {
		t.Log(c.loaded("0.01", func() { t.Log(c.user(1, "ssi upgrade "+dir+"/"+letter+" | grep after")) }))
		c.rolesRun(letter, 1, 2, 3)
	}
	c.nobodyLeft()
}
