package survival_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/test/harness"
)

// ipcScript returns a command that runs Python with the functions of sysv.py.
func ipcScript(script string) string {
	return `/usr/bin/python3 -BSc 'import sys; sys.path[:0] = ["/srv"]; from sysv import *` + "\n" + script + "'"
}

const signalIOD = `def iod(how, node=2):
    subprocess.run(["onnode", str(node), "localview", "pkill", "-" + how, "-P", "1", "-xf", "ssi iod"], check=True)
`

// TestIODUndo checks that a semaphore taken with SEM_UNDO is held exactly as long as its remote holder lives.
func TestIODUndo(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	c.Expect(nil, ipcScript(signalIOD+`s = there(2, "call(\"semget\", 0, 4, 0o666)")
def end(child): os.kill(child.pid, 9), child.result()
semop(s, *[(n, 1, 0) for n in range(4)]), semop(s, (3, -1, UNDO))
holders = [Child(lambda: (os.setuid(79), semop(s, (n, -1, UNDO)), signal.pause())) for n in range(3)]
until(lambda: values(s, 4) == (0, 0, 0, 0))
print(subprocess.getoutput("ps -u 79 -o comm=").split())
for how in "KILL", "TERM": iod(how), print(values(s, 4))
iod("STOP"), end(holders[0]), iod("KILL"), print(values(s, 4))
end(holders[1]), print(values(s, 4))
call("semctl", s, 2, SETVAL, 5), end(holders[2]), semop(s, (3, 1, UNDO)), print(values(s, 4))
open("/run/set", "w").write(str(s))`)+"\n"+ipcScript(`print(values(int(open("/run/set").read()), 4))`),
		`^\[('python3',? ?){3}\]\n(\(0, 0, 0, 0\)\n){2}\(1, 0, 0, 0\)\n\(1, 1, 0, 0\)\n(\(1, 1, 5, 1\)\n){2}$`)
}

// TestIODHelpers checks that a killed helper causes an error, and that none is left of callers that exit
// while iod is down.
func TestIODHelpers(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	c.Expect(nil, ipcScript(signalIOD+`s = there(2, "call(\"semget\", 0, 1, 0o600)")
def helpers(tool): return subprocess.getoutput(f"onnode 2 localview {tool} -xf ssi-sysv")
def block(count):
    all = [Child(lambda: semop(s, (0, -1, 0))) for _ in range(count)]
    until(lambda: call("semctl", s, 0, GETNCNT) == count)
    return all
waiter, = block(1)
helpers("pkill -KILL"), print(waiter.result())
waiters = block(20)
iod("STOP"), [(os.kill(w.pid, 9), w.result()) for w in waiters], iod("KILL")
until(lambda: helpers("pgrep -c") == "0"), print(semop(s, (0, 1, 0)), values(s, 1))`), `^EIO\n0 \(1,\)\n$`)
}

// TestIODBystanders checks that SEM_UNDO is not affected by signals to many processes, or by an unrelated node.
func TestIODBystanders(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py")
	const set = signalIOD + `s = there(2, "call(\"semget\", 0, 1, 0o666)")
`
	c.Expect(nil, "exec "+ipcScript(set+`os.seteuid(79), semop(s, (0, 1, UNDO)), values(s, 1), os.seteuid(0)
print(subprocess.getoutput("onnode 2 pgrep -c -u 79 ssi"))
victim = Child(signal.pause)
os.kill(-1, signal.SIGTERM), print(victim.result(), semop(s, (0, 1, UNDO)), values(s, 1))`), `^0\nkilled 0 \(2,\)\n$`)
	c.Expect(nil, ipcScript(set+`holder = Child(lambda: (semop(s, (0, 1, UNDO)), signal.pause()))
until(lambda: values(s, 1) == (1,))
iod("STOP", 3), iod("STOP"), os.kill(holder.pid, 9), holder.result(), iod("KILL")
print(values(s, 1), subprocess.getoutput("onnode 3 localview pgrep -c -r T -xf \"ssi iod\"")), iod("CONT", 3)`),
		`^\(0,\) 1\n$`)
}

// TestIODFullShare checks that waiters can be released when no further call may wait.
func TestIODFullShare(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	s := c.Script(2, ipcScript(`print(call("semget", 0, 1, 0o600))`))
	c.Must(2, "localview", "sh", "-c", `prlimit --nofile=360: --pid $(pgrep -P 1 -xf "ssi iod")`) // for 30 waiters
	c.Expect(nil, ipcScript("s = "+s+`
waiters = [Child(lambda: semop(s, (0, -1, 0))) for _ in range(30)]
until(lambda: call("semctl", s, 0, GETNCNT) in (30, "ENOMEM"))
print(semop(s, (0, -1, 0)))
assert semop(s, (0, 30, 0)) == 0
print({w.result() for w in waiters})`), `^ENOMEM\n\{0\}\n$`)
}

// repeatStep follows a script that defines step(n). It calls step until /run/enough exists, and prints the count.
const repeatStep = `
n = 0
while not os.path.exists("/run/enough"):
    n += 1
    step(n)
    if n % 9 == 0: open("/run/progress." + sys.argv[1], "w").close()
print(n)`

// killUnderLoad kills iod on each victim in turn, whenever all jobs on all nodes have made progress with repeatStep.
// It then ends the jobs, and returns the total of their steps.
func killUnderLoad(c *harness.Cluster, nodes []id.Node, jobs []string, victims ...id.Node) (steps int) {
	awaitProgress := func() {
		for _, n := range nodes {
			if out := c.Must(n, "sh", "-c", `cd /run; rm -f progress.*; for job in $0; do
until [ -e progress.$job -o -s $job ]; do sleep 0.02; done; cat $job; done`, strings.Join(jobs, " ")); out != "" {
				c.T.Fatalf("a job on node %d has ended: %s", n, out)
			}
		}
	}
	for _, victim := range victims {
		awaitProgress()
		c.KillDaemon(victim, "iod")
	}
	awaitProgress()
	for _, n := range nodes {
		c.Must(n, "touch", "/run/enough")
		for _, job := range jobs {
			out, count := c.WaitJob(n, job), 0
			if _, err := fmt.Sscan(out, &count); err != nil {
				c.T.Fatalf("job %s on node %d: %s", job, n, out)
			}
			steps += count
		}
	}
	return steps
}

// TestIODCalls checks that blocked and running calls are executed once while iod is killed on their home node.
func TestIODCalls(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	const queues = `
b = ctypes.create_string_buffer(8192)
idle, busy = [call("mq_open", name, os.O_RDWR | os.O_CREAT, 0o600, None) for name in (b"/idle", b"/busy")]
def take(q): return n if isinstance(n := call("mq_receive", q, b, 8192, None), str) else b.raw[:n]
`
	objects := "s, q, full = " + c.Script(2, ipcScript(queues+`full = call("msgget", 0, 0o600)
while send(full, 1, bytes(8192), NOWAIT) == 0: pass
print((call("semget", 0, 3, 0o600), call("msgget", 0, 0o600), full))`)) + queues
	c.StartJob(1, "blocked", ipcScript(objects+`calls = [Child(f) for f in (lambda: semop(s, (0, -1, 0)),
    lambda: semop(s, (0, -1, UNDO)), lambda: receive(q, kind=9), lambda: send(full, 2, b"x"), lambda: take(idle))]
for child in calls: in_call(child.pid, 65, 69, 70, 220, 243)
semop(s, (2, 1, 0)), print(*[child.result() for child in calls], values(s, 1))`))
	c.Script(2, ipcScript(objects+`semop(s, (2, -1, 0))`))
	steps := map[string]string{
		"sem": `(semop(s, (1, 1, n % 2 * UNDO)), semop(s, (1, -1, n % 2 * UNDO | NOWAIT), (1, 0, NOWAIT)))) == (0, 0)`,
		"msg": `(send(q, 1, text), receive(q, kind=1, flags=NOWAIT))) == (0, (1, text))`,
		"mq":  `(call("mq_send", busy, text, len(text), 0), take(busy))) == (0, text)`,
	}
	for name, step := range steps {
		c.StartJob(1, name, ipcScript(objects+"def step(n): text = str(n).encode(); assert (got := "+step+", got"+
			repeatStep)+" "+name)
	}
	killUnderLoad(c, []id.Node{1}, slices.Collect(maps.Keys(steps)),
		slices.Repeat([]id.Node{2, 1}, harness.Rounds(4, 12))...)
	c.Script(2, ipcScript(objects+`semop(s, (0, 5, 0)), send(q, 9, b"a"), receive(full, 8192)
call("mq_send", idle, b"b", 1, 0)`))
	c.ExpectEqual("the blocked calls", c.WaitJob(1, "blocked"), "0 0 (9, b'a') 0 b'b' (4,)")
	c.ExpectEqual("the messages of the blocked sender",
		c.Script(2, ipcScript(objects+`print(*[receive(full, kind=2, flags=NOWAIT) for _ in "12"])`)), "(2, b'x') ENOMSG")
}
