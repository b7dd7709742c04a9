package migrate_test

import (
	"os"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// sysvPrelude defines on, which runs statements of testdata/sysvdrain.py on a node as an ordinary user, and start, which
// does that in the background on node 2. node_of prints the nodes whose kernels have an object, except
// other nodes that are drained.
const sysvPrelude = `set -e; cd /srv/v
user="setpriv --reuid=65534 --regid=65533 --clear-groups"
on() { n=$1; shift; at $n $user /usr/bin/python3 /srv/sysvdrain.py "$@" 2>&1; }
at() { if test $1 = $(clusternode_num); then shift; "$@"; else onnode "$@"; fi; }
start() { onnode 2 $user sh -c 'setsid -f /usr/bin/python3 /srv/sysvdrain.py "$@" </dev/null >out 2>&1' sh "$@"; }
quietly() { "$@" >/srv/said 2>&1 || { cat /srv/said; exit 1; }; }
await() { until test -s $1; do sleep 0.05; done; }
finish() { echo >go; await out; cat out; }
node_of() { for n in 1 2 3; do
	at $n localview awk -v id=$(cat $1) -v n=$n '$2 == id { print n }' /proc/sysvipc/$1 2>/dev/null || :; done; }
`

// sysvServer is a job of two processes that use a segment as PostgreSQL does, and a segment that is removed.
const sysvServer = `start 'keyed = shmget(77, 1 << 23, CREAT | 0o640); a = attach(keyed); a[1000000] = 42' \
	'removed = shmget(0, 4096, 0o600); b = attach(removed); shmctl(removed, RMID, 0); view = attach(removed, 0o10000)' \
	'if os.fork() == 0: os._exit(0 if count(b, 1) else 1)' \
	'tell("shm", keyed); tell("removed", removed); tell("stat", stat(keyed), stat(removed)); tell("pid", os.getpid())' \
	'right = count(a, 0) and os.wait()[1] == 0 and view[1] == b[1] > 0' \
	'shmdt(a); users = stat(keyed).split()[-1]; shmctl(keyed, RMID, 0); print(right, users)'
await pid
`

// sysvSegments checks the segments of sysvServer from some nodes.
const sysvSegments = `check() { for n; do
	on $n 'print(stat(shmget(77, 0, 0)), stat(told("removed")))' | diff stat -
	on $n 'a = attach(told("shm")); print(a[1000000]); shmdt(a)'
done; }
`

// sysvClient creates a set and a queue on node 2, and writes statements that keep using them to the file client.
const sysvClient = `on 2 'tell("msg", msgget(5, CREAT | 0o600)); tell("sem", semget(5, 1, CREAT | 0o600))'
cat >client <<'END'
n, s = 0, told("sem")
while not os.path.exists("go"):
    n += 1; q = msgget(5, 0); send(q, 1, str(n)); op(s, 0, 1)
    assert (receive(q), semctl(s, 0, GETVAL), semget(5, 1, CREAT)) == (f"1:{n}", 1, s)
    op(s, 0, -1, NOWAIT); n == 1 and tell("ready", 1)
print("right")
END
`

func startSysV(t *testing.T) *harness.Cluster {
	t.Helper()
	c := harness.StartCFS(t, 3)
	text, err := os.ReadFile("testdata/sysvdrain.py")
	testkit.Must(t, err)
	c.RunLogin(1, string(text), "tee", "/srv/sysvdrain.py")
	c.Script(1, "mkdir -m 777 /srv/v")
	for _, n := range harness.FirstNodes(3) {
		c.WaitOutput(n, "findmnt -no FSTYPE /", api.KindCFS)
	}
	return c
}

// TestSysVOutlivesItsHome: System V objects leave with a drain, work while their home node is down and after its
// reboot, and return.
func TestSysVOutlivesItsHome(t *testing.T) {
	t.Parallel()
	c := startSysV(t)
	expect := func(script, want string) { t.Helper(); c.Expect(nil, sysvPrelude+sysvSegments+script, want) }
	expect(sysvServer+`on 2 's = semget(78, 2, CREAT | 0o600); op(s, 1, 5); q = msgget(79, CREAT | 0o600)' \
	'send(q, 2, "first"); send(q, 1, ""); send(q, 2, "last"); attach(shmget(80, 9, CREAT | 0o600))[511] = 7' \
	'tell("sem", s); tell("msg", q); tell("user", os.getpid())'
quietly ssi drain -n 2; node_of shm; node_of sem
quietly ssi drain 2; test $(node_of shm) = $(where_pid $(cat pid)); node_of sem; node_of msg; check 1 3`,
		"^2\n2\n[13]\n[13]\n42\n42\n$")
	const others = `for n in 1 3; do on $n 's = semget(78, 0, 0); a = attach(shmget(80, 0, 0))' \
	'print(s == told("sem"), semctl(s, 1, GETVAL), semctl(s, 1, GETPID) == told("user"), a[511]); shmdt(a)' \
	'op(s, 0, 1, UNDO); send(told("msg"), 3, "x"); print(receive(msgget(79, 0), 3))'; done; `
	const othersSay = "(True 5 True 7\n3:x\n){2}"

	c.Script(1, "clusternode_shutdown -h -N 2")
	c.WaitOff(2)
	c.WaitState(1, 2, api.Down)
	expect(others+"check 1 3", "^"+othersSay+"42\n42\n$")
	testkit.Must(t, c.StartNode(c.Context(), 2))
	waitRebooted(c, 2)
	c.WaitConsoleOutput(2, "ls /run/ssi", "\nroot\n")
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	got := c.Script(2, sysvPrelude+sysvSegments+others+`check 1 2 3
on 2 'print(shmget(77, 9, CREAT) == told("shm")); new = shmget(0, 9, 0o600); shmctl(new, RMID, 0)' \
	'print(new % 32768 > told("shm") % 32768)'`)
	c.ExpectEqual("after the reboot", got, "True 5 True 7\n3:x\nTrue 5 True 7\n3:x\n42\n42\n42\nTrue\nTrue")

	expect(`quietly ssi undrain 2; where_pid $(cat pid); node_of shm; node_of sem; node_of msg; check 1 2 3; `+others+
		`on 2 'print(*[receive(told("msg")) for _ in range(3)], semctl(told("sem"), 0, GETVAL))'; finish`,
		"^2\n2\n2\n2\n42\n42\n42\n"+othersSay+"2:first 1: 2:last 0\nTrue 0\n$")
	c.WaitMatch(1, "awk 'NR > 1 { print $1 }' /proc/sysvipc/shm", "^80\n$")
}

// TestJobKeepsSemaphore: a SEM_UNDO adjustment lasts exactly as long as its process, when the job returns home, also
// after a reboot of that node, and when it migrates while that node is down.
func TestJobKeepsSemaphore(t *testing.T) {
	t.Parallel()
	c := startSysV(t)
	const functions = `value() { on 1 'print(semctl(told("sem"), 0, GETVAL))'; }
move() { for n; do quietly migrate -j $n $(cat pid); value; done; }
`
	expect := func(script, want string) { t.Helper(); c.Expect(nil, sysvPrelude+functions+script, want) }
	expect(`on 1 'tell("sem", semget(0, 1, 0o600))'
start 'op(told("sem"), 0, 1, UNDO); tell("pid", os.getpid())' 'while not os.path.exists("go"): time.sleep(0.05)'
await pid; move 3 2 1 2 3`, "^(1\n){5}$")
	c.Reboot(2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	expect("move 2 3", "^1\n1\n$")
	// The iod of the set misses a reboot of the home node, and the return of the job.
	c.Must(1, "pkill", "-STOP", "-P", "1", "-xf", "ssi iod")
	c.Reboot(2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, "migrate -j 2 $(cat /srv/v/pid)")
	c.KillDaemon(1, "iod")
	expect("move 3", "^1\n$")
	c.Script(1, "clusternode_shutdown -h -N 2")
	c.WaitOff(2)
	c.WaitState(1, 2, api.Down)
	expect("move 1 3 1 3; echo >go", "^(1\n){4}$")
	c.WaitMatch(1, sysvPrelude+functions+"value", "^0\n$")
}

// TestDrainSysV: objects move while they are in use, or stay and are named.
func TestDrainSysV(t *testing.T) {
	t.Parallel()
	c := startSysV(t)
	const refused = "if ssi drain 2 >/srv/said 2>&1; then exit 1; fi; cat /srv/said; "
	for _, s := range []struct{ name, script, want string }{
		{"waiters", `start 's = semget(0, 1, 0o600); q = msgget(0, 0o600); tell("sem", s); tell("msg", q)' \
	'if os.fork() == 0: op(s, 0, -1); send(q, 1, "woken"); os._exit(0)' 'print(receive(q))'; await msg
waiting() { on 1 'while semctl(told("sem"), 0, GETNCNT) != 1: time.sleep(0.01)'; }
waiting; quietly ssi drain 2; waiting; quietly ssi undrain 2; waiting; quietly ssi drain 2
waiting; node_of msg; on 3 'op(told("sem"), 0, 1)'; finish`, "^[13]\n1:woken\n$"},
		{"busy users", sysvClient + `on 3 "$(cat client)" >out & await ready
for i in 1 2 3 4; do quietly ssi drain 2; quietly ssi undrain 2; done; finish; wait`, "^right\n$"},
		{"a second drain", sysvServer + `quietly ssi drain 2; host=$(node_of shm); quietly migrate -j $((4 - host)) $(cat pid)
test $(node_of shm) = $((4 - host)); check 1 3; finish`, "^42\n42\nTrue 0\n$"},
		{"an aborted migration", sysvServer + `index=$(($(cat removed) % 32768))
block() { onnode $1 localview sh -c "echo $2 >/proc/sys/kernel/shm_next_id; ipcmk -M 1" >/dev/null; }
block 1 $index; block 3 $(($(cat shm) % 32768)); ` + refused + `check 1 3; cat /proc/sysvipc/shm | grep -cw $(cat shm)
onnode 3 localview ipcrm -a; quietly ssi drain 2; node_of shm; onnode 1 localview ipcrm -a; check 1 3; finish`,
			"(?s)^Job .* has the same index.*\n42\n42\n1\n3\n42\n42\nTrue 0\n$"},
		{"a user on another node", sysvServer + `on 3 'attach(told("shm")); tell("ready", 1)' \
	'while not os.path.exists("go"): time.sleep(0.05)' & await ready; ` + refused + "echo >go; wait; finish",
			"(?s)^Job .* a process on node 3 has it attached.*\nTrue [01]\n$"},
		{"an adjustment", `on 2 'tell("sem", semget(0, 1, 0o600))'
on 3 'op(told("sem"), 0, 1, UNDO); tell("ready", 1)' 'while not os.path.exists("go"): time.sleep(0.05)' & await ready
` + refused + `echo >go; wait; quietly ssi drain 2; on 1 'print(semctl(told("sem"), 0, GETVAL))'`,
			`(?s)^Node 2 has System V semaphore set \d+, which cannot move: process \d+ has a SEM_UNDO adj.*\n0\n$`},
		{"an adjustment of a process that follows", `on 2 'tell("sem", semget(0, 1, 0o600))'; quietly ssi drain 2
host=$(node_of sem); on $((4 - host)) 's = told("sem"); op(s, 0, 3, UNDO); tell("pid", os.getpid())' \
	'while not os.path.exists("go"): time.sleep(0.05)' 'op(s, 0, -3, UNDO); op(s, 0, 1)' & await pid
quietly migrate $host $(cat pid); echo >go; wait; on 1 'print(semctl(told("sem"), 0, GETVAL))'`, "^1\n$"},
		{"a job that stays", `onnode 2 install -m 666 /dev/null /run/log
start 'log = open("/run/log", "w"); tell("msg", msgget(0, 0o600))' \
	'send(told("msg"), 1, "kept"); tell("ready", 1)' 'while not os.path.exists("go"): time.sleep(0.05)' 'print("end")'
await ready; ` + refused + `quietly ssi drain --force 2; node_of msg; on 1 'print(receive(told("msg")))'; finish`,
			`^Job .*\nNode 2 takes no work until .*\ndrain: .*\n[13]\n1:kept\nend\n$`},
		{"a node-local object", "onnode 2 localview ipcmk -Q >/dev/null; " + refused,
			`^Node 2 has System V message queue \d+\.\n`},
	} {
		c.Subtest(s.name, func(c *harness.Cluster) {
			c.Expect(nil, sysvPrelude+sysvSegments+s.script, s.want)
			c.Script(1, "ssi undrain 2; onnode 2 localview ipcrm -a; ipcrm -a; rm -f /srv/v/*")
		})
	}
}

// sysvKiller kills a daemon when the record of iod has a move of some kind in some phase.
const sysvKiller = `import os, re, subprocess, sys, time
role, kind, phase = sys.argv[1:]
while not (daemon := subprocess.getoutput(f"pgrep -n -P 1 -xf 'ssi {role}'")): time.sleep(0.05)
while not re.search(kind + r'/\d+":{"Phase":"' + phase, open("/run/ssi/sysv.places").read()): time.sleep(0.0002)
os.kill(int(daemon), 9)`

// TestSysVMovesUnderKills: objects stay whole and on one node if iod or rexecd is killed in each phase of a move.
func TestSysVMovesUnderKills(t *testing.T) {
	t.Parallel()
	c := startSysV(t)
	c.Script(1, sysvPrelude+sysvClient+`start 'keyed = shmget(77, 1 << 23, CREAT | 0o600); a = attach(keyed)' \
	'tell("shm", keyed); tell("pid", os.getpid()); print(count(a, 0), a[0] == attach(shmget(77, 0, 0))[0])'; await pid
echo >rounds`)
	c.StartJob(1, "client", sysvPrelude+`on 1 "$(cat client)"`)
	c.StartJob(1, "mover", `set +e; cd /srv/v; until test -e stop; do ssi drain 2; ssi undrain 2; echo >>rounds; done`)
	for _, at := range []string{"iod shm leaving", "iod shm left", "iod shm copied", "iod shm committed",
		"iod msg leaving", "iod sem committed", "rexecd shm left", "rexecd shm committed"} {
		t.Log(at)
		c.Must(2, append([]string{"/usr/bin/python3", "-c", sysvKiller}, strings.Fields(at)...)...)
		c.Script(1, `cd /srv/v; n=$(wc -l <rounds); until test $(wc -l <rounds) -gt $n; do sleep 0.05; done`)
	}
	c.Script(1, "echo >/srv/v/stop")
	c.WaitJob(1, "mover")
	c.WaitMatch(1, sysvPrelude+"ssi undrain 2 >/dev/null; where_pid $(cat pid); node_of shm; node_of sem; node_of msg",
		"^2\n2\n2\n2\n$")
	c.Expect(nil, sysvPrelude+"finish", "^True True\n$")
	c.ExpectEqual("the client", c.WaitJob(1, "client"), "right")
}
