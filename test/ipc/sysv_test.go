package ipc_test

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// asOnLinux compares a testdata script's output on plain Linux with its output on node 1, with node 1 and then node 2
// as its peer.
func asOnLinux(c *harness.Cluster, script string) {
	want, err := exec.Command("unshare", "--ipc", "--mount", "sh", "-c",
		"mount -t tmpfs tmpfs /dev/shm && /usr/bin/python3 -B testdata/"+script+" -").CombinedOutput()
	if err != nil || !strings.HasSuffix(string(want), "\nend\n") {
		c.T.Fatalf("on plain Linux: %v\n%s", err, want)
	}
	for _, other := range []string{"1", "2"} {
		got := strings.Split(c.Script(1, "/usr/bin/python3 -B /srv/"+script+" "+other), "\n")
		for i, line := range strings.Split(strings.TrimSpace(string(want)), "\n") {
			if i >= len(got) || got[i] != line {
				c.T.Errorf("with node %s:\n%s\nLinux says\n%s", other, got[min(i, len(got)-1)], line)
			}
		}
	}
}

// pythonByLine starts a Python command that writes each line of its output with one write(2). The script and a closing
// quote follow. With -u or PYTHONUNBUFFERED, print would write each argument and the newline separately.
const pythonByLine = "/usr/bin/python3 -BSc 'import sys; sys.stdout.reconfigure(line_buffering=True, write_through=False); "

// withSysV is a command that runs Python with the functions of sysv.py.
func withSysV(script string) string {
	return pythonByLine + "sys.path[:0] = [\"/srv\"]; from sysv import *\n" + script + "'"
}

// TestSysV: keys, semaphores and message queues are the same on all nodes, whatever dies.
func TestSysV(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py")
	c.Subtest("as on Linux", func(c *harness.Cluster) { asOnLinux(c, "sysv.py") })
	c.Subtest("tools", sysvTools)
	c.Subtest("one key", sysvOneKey)
	c.Subtest("moves", sysvMoves)
	c.Subtest("undo after exec", sysvUndoAfterExec)
	c.Subtest("undo after setuid", sysvUndoAfterSetuid)
	c.Subtest("undo before wait", sysvUndoBeforeWait)
	c.Subtest("SETVAL during a move", sysvSetDuringMove)
	c.Subtest("a crash during a move", sysvCrashDuringMove)
	c.Subtest("a frozen node", sysvFrozenNode)
	c.Subtest("daemons die", sysvDaemonsDie)
	c.Subtest("a node dies", sysvNodeDies)
}

func sysvTools(c *harness.Cluster) {
	c.Expect(nil, `ids() { ipcs $1 | awk '/^0x/ { printf "%d ", $2 / 2^24 } END { print "." }'; }
for n in 1 2 3; do onnode $n ipcmk -Q -S 2 -M 9999 >/dev/null; done; localview ipcmk -Q >/dev/null
ids -q; ids -s; ids -m; ipcs -u | grep -E 'queues =|arrays =|segments allocated'
unshare --ipc sh -c 'ipcmk -Q; ipcs -q | grep -c ^0x'; localview ipcs -q | grep -c ^0x; onnode 2 ipcs -q | grep -c ^0x
ipcs -s -i $(ipcs -s | awk '/^0x/ { id = $2 } END { print id }') | grep -c '^[01] '
ipcrm -Q $(ipcs -q | awk '/^0x/ { key = $1 } END { print key }'); ids -q
ipcrm -a; ids; onnode 2 ipcs | grep -c ^0x || true`,
		`^(1 0|0 1) 2 3 \.\n1 2 3 \.\n1 2 3 \.\nallocated queues = 4\nsegments allocated 3\nused arrays = 3\n`+
			`Message queue id: 0\n1\n2\n3\n2\n(1 0|0 1) 2 \.\n\.\n0\n$`)
}

// When processes on any nodes create the same key concurrently, exactly one succeeds.
func sysvOneKey(c *harness.Cluster) {
	c.Expect(nil, `s=$(ipcmk -S 1 | tr -dc 0-9); for n in 1 2 3 1; do onnode $n `+withSysV(`s = int(sys.argv[1])
semop(s, (0, 1, 0)), until(lambda: values(s, 1) == (4,))
print(sum(call("msgget", key, CREAT | EXCL) != "EEXIST" for key in range(1, 101)))`)+` $s & done |
awk '{ sum += $1 } END { print sum }'; ipcs -q | grep -c ^0x; ipcrm -a`, "^100\n100\n$")
}

// A process migrates while it waits, and keeps its SEM_UNDO adjustments until it exits. It moves from and to the set's
// node, which may be its home node. It may release on one node what it acquired on another.
func sysvMoves(c *harness.Cluster) {
	for _, home := range []string{"1", "3"} {
		c.Expect(nil, withSysV(`s, q = there(`+home+`, "call(\"semget\", 0, 200, 0o600), call(\"msgget\", 0, 0o600)")
semop(s, (199, 9, 0), (0, 30000, 0))
for way, end in ("2313", 9), ("31231", 8), ("32", 8):
    mover = subprocess.Popen([sys.executable, "-BSuc", f"""from sysv import *
semop({s}, (0, 7, UNDO))
while (step := receive({q})[0]) != 9: print(semop({s}, (199, step - 3, UNDO)))"""], cwd="/srv", stdout=subprocess.PIPE)
    def step(by): assert send(q, by + 3, b"") == 0 and mover.stdout.readline() == b"0\n"
    step(-2)
    for node in way:
        before = values(s, 200)
        subprocess.run(["migrate", node, str(mover.pid)], stdout=subprocess.DEVNULL, check=True)
        assert values(s, 200) == before, (way, node)
        step(1), step(-2)
    print(values(s, 200)[::199], end=" ")
    send(q, 9, b"") if end == 9 else mover.kill()
    mover.wait(), until(lambda: values(s, 200)[::199] == (30000, 9))
print(until(lambda: not os.path.exists(f"/proc/{mover.pid}")), values(s, 200)[::199])`)+"; ipcrm -a",
			"^"+regexp.QuoteMeta("(30007, 3) (30007, 2) (30007, 5) None (30000, 9)\n")+"$")
	}
}

// No message is lost or duplicated when the node daemons and iod are killed. Waiters keep waiting.
func sysvDaemonsDie(c *harness.Cluster) {
	q := c.Script(2, "ipcmk -Q | tr -dc 0-9")
	c.StartJob(1, "waiter", withSysV(`print(receive(`+q+`, kind=1 << 40))`))
	c.StartJob(1, "counter", withSysV(`n = 0
while not os.path.exists("/run/enough"):
    n += 1
    assert (got := (send(`+q+`, n, b"x"), receive(`+q+`, kind=-(1 << 39)))) == (0, (n, b"x")), got
    if n % 100 == 0:
        open("/run/count", "w").write(f"{n}\n")`))
	for _, victim := range []struct {
		n    id.Node
		role string
	}{{1, "iod"}, {2, "node"}, {1, "node"}, {2, "iod"}, {1, "iod"}} {
		c.Must(1, "rm", "-f", "/run/count")
		c.WaitMatch(1, "cat /run/count /run/counter", `^\d+\n$`)
		c.KillDaemon(victim.n, victim.role)
	}
	c.Must(1, "touch", "/run/enough")
	c.WaitJob(1, "counter")
	c.Script(3, withSysV(`send(`+q+`, 1 << 40, b"late")`))
	if got := c.WaitJob(1, "waiter"); !strings.Contains(got, "b'late'") {
		c.T.Errorf("who has waited got %s", got)
	}

	// If iod on the home node is killed, a waiter is counted again, and takes the semaphore once.
	s := c.Script(2, "ipcmk -S 1 | tr -dc 0-9")
	c.StartJob(1, "blocked", withSysV(`print(semop(`+s+`, (0, -1, 0)), semop(`+s+`, (0, 1, 0)), values(`+s+`, 1))`))
	c.WaitOutput(2, withSysV(`print(call("semctl", `+s+`, 0, GETNCNT))`), "1")
	c.KillDaemon(2, "iod")
	c.WaitOutput(2, withSysV(`print(call("semctl", `+s+`, 0, GETNCNT))`), "1")
	c.Script(2, withSysV(`semop(`+s+`, (0, 1, 0))`))
	if got := strings.TrimSpace(c.WaitJob(1, "blocked")); got != "0 0 (1,)" {
		c.T.Errorf("after the death of the home's role: %s", got)
	}
	c.Script(1, "ipcrm -a")
}

func sysvNodeDies(c *harness.Cluster) {
	theirs := c.Script(3, withSysV(`print(call("semget", 77, 1, CREAT))`))
	ours := c.Script(1, withSysV(`s = call("semget", 0, 1, 0); semop(s, (0, 1, 0)); print(s)`))
	c.StartJob(3, "holder", withSysV(`semop(`+ours+`, (0, -1, UNDO)), semop(`+theirs+`, (0, -1, 0))`))
	c.WaitOutput(1, withSysV(`print(values(`+ours+`, 1))`), "(0,)")
	// A process that outlives its home node keeps its semaphores, even if it made no call from its current node.
	kept := c.Script(1, withSysV(`s = call("semget", 0, 1, 0); semop(s, (0, 1, 0)); print(s)`))
	c.StartJob(3, "survivor", withSysV(`migrate(1), semop(`+kept+`, (0, -1, UNDO)), migrate(2), open("/run/pid", "w").write(str(os.getpid())), signal.pause()`))
	c.WaitMatch(2, "cat /run/pid", `^\d+$`)
	c.StartJob(2, "taker", withSysV(`print(semop(`+ours+`, (0, -1, 0)))`))
	c.StartJob(2, "orphan", withSysV(`print(semop(`+theirs+`, (0, -1, 0)), semop(`+theirs+`, (0, 1, 0)), call("semget", 77, 1, CREAT) >> 24)`))
	c.WaitOutput(1, withSysV(`print(call("semctl", `+theirs+`, 0, GETNCNT))`), "2")
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	if got := strings.Fields(c.WaitJob(2, "taker") + " " + c.WaitJob(2, "orphan")); fmt.Sprint(got) != "[0 EIDRM EINVAL 2]" {
		c.T.Errorf("after the death of a node: %s", got)
	}
	held := withSysV(`print(values(` + kept + `, 1))`)
	if got := c.Script(1, held); got != "(0,)" {
		c.T.Errorf("the semaphore of a process that lives is %s", got)
	}
	c.Script(2, "kill $(cat /run/pid)")
	c.WaitOutput(1, held, "(1,)")
}

// TestIPCKilledWhileMoving: a semaphore taken with SEM_UNDO is held while the process lives and is released once, at
// whatever point of a migration the process is killed.
func TestIPCKilledWhileMoving(t *testing.T) {
	c := harness.StartOneRoot(t, 3, "sysv.py")
	for _, home := range []string{"1", "2"} {
		c.Expect(nil, withSysV(`s = there(`+home+`, "call(\"semget\", 0, 1, 0o600)")
semop(s, (0, 5, 0))
def wander():
    semop(s, (0, -1, UNDO))
    for n in range(1, 1 << 30): libc.syscall(0x5506, 1 + n % 3)
for round in range(0, 40, 40 // `+fmt.Sprint(harness.Rounds(8, 40))+`):
    child = Child(wander)
    until(lambda: values(s, 1) != (5,))
    for _ in range(3 * round):
        time.sleep(0.001)
        assert (now := values(s, 1)) == (4,), (round, now, os.waitpid(child.pid, os.WNOHANG))
    os.kill(child.pid, 9), os.waitpid(child.pid, 0), os.close(child.out)
    limit = time.time() + 30
    until(lambda: values(s, 1) != (4,) or time.time() > limit)
    assert values(s, 1) == (5,), (round, values(s, 1))
print(values(s, 1))`), `^\(5,\)\n$`)
	}
}
