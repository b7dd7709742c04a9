package migrate_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// parent is a program with four children, of which the first has ended. It evaluates each line, and prints the result.
const parent = `/usr/bin/python3 -uc '
import os, subprocess as s, sys
kids = [s.Popen(["sh", "-c", c], stdin=s.PIPE, stdout=s.PIPE, stderr=s.DEVNULL, bufsize=0)
        for c in ("exit 3", "read l; echo got $l; exit 7", "exec sleep 600", "exec sleep 600")]
os.waitid(os.P_PID, kids[0].pid, os.WEXITED | os.WNOWAIT)
def wait(n, how=0): return hex(os.waitpid(kids[n].pid, how)[1])
for line in sys.stdin: print(eval(line))
' `

// TestMovedFamily: parents wait for their children and talk to them, whoever has moved.
func TestMovedFamily(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	for _, tour := range []string{"1 1 1", "2 2 2", "2 3 1", "2 1 3"} {
		c.Expect(nobody, harness.DialogPrelude+"set -- "+tour+"; to() { migrate $1 $P >/dev/null; }; run "+parent+`; ask 0
to $1; ask 'wait(0), os.kill(kids[2].pid, 19), wait(2, os.WUNTRACED), os.kill(kids[2].pid, 18), wait(2, os.WCONTINUED)'
to $2; ask 'kids[1].communicate(b"it")[0].strip(), kids[1].returncode, kids[2].terminate(), wait(2), os.waitpid(-1, os.WNOHANG)'
to $3; ask 'kids[3].kill(), wait(3), os.system("exit 1")'; end`,
			`^0\n\('0x300', None, '0x137f', None, '0xffff'\)\n\(b'got it', 7, None, '0xf', \(0, 0\)\)\n\(None, '0x9', 256\)\nstatus 0\n$`)
	}

	// Zombie children migrate with their parent, and a script migrates between two of its commands.
	c.Expect(nobody, harness.DialogPrelude+"run "+parent+`; ask 0; migrate 2 $P >/dev/null
ask '[(k.terminate(), os.waitid(os.P_PID, k.pid, os.WEXITED | os.WNOWAIT).si_status)[1] for k in kids[1:3]], kids[3].kill(), os.waitid(1, kids[3].pid, 0x1000004)[3]'
migrate 3 $P >/dev/null; migrate 1 $P >/dev/null; ask '[wait(n) for n in range(4)]'; end`,
		`^0\n\(\[15, 15\], None, 9\)\n\['0x300', '0xf', '0xf', '0x9'\]\nstatus 0\n$`)
	c.Expect(nil, harness.DialogPrelude+`run setsid bash -c 'until [ -e /srv/enough ]; do sh -c "sleep 0.3; exit 7"; [ $? = 7 ] || exit 1; done'
for n in 2 3 1 3; do until pgrep -xg $P sleep >/dev/null; do :; done; migrate $n $P >/dev/null; where_pid $P; done
migrate -g 2 $P >/dev/null; where_pid $P; : >/srv/enough; end`, "^2\n3\n1\n3\n2\nstatus 0\n$")

	// A script with a pipeline, three generations deep, migrates completely and exits as usual.
	c.RunLogin(1, `sh -c 'cat | tr a-z A-Z; exit 3'; echo "inner $?"; exit 5`, "tee", "/srv/script")
	const script = `run setsid sh /srv/script; until [ $(pgrep -cg $P) = 4 ] && pgrep -xg $P tr >/dev/null && pgrep -xg $P cat >/dev/null; do sleep 0.01; done
where() { for p in $(pgrep -g $P); do where_pid $p; done | xargs; }
`
	c.Expect(nobody, harness.DialogPrelude+script+"migrate -ng 2 $P | wc -l; where; migrate -g 2 $P | wc -l; where; echo word >&3; end",
		"^4\n1 1 1 1\n4\n2 2 2 2\nWORD\ninner 3\nstatus 5\n$")
	for commands, why := range map[string]string{
		"prlimit --nofile=0: -p $P; migrate -g 2 $P; where": "its open file limit is 0",
		"migrate -g 2 32767; where":                         "there is no process group 32767",
	} {
		c.ExpectStatus(nil, harness.DialogPrelude+script+commands+"; end", 0, "^1 1 1 1\ninner 3\nstatus 5\n$", why)
	}
	c.Expect(nil, harness.DialogPrelude+`run sh -c 'sleep 600 & read l; kill $!; wait $! 2>/dev/null'; until K=$(pgrep -xP $P sleep); do :; done; asleep $K
migrate 2 $K >/dev/null; migrate -n 2 $P >/dev/null; [ $(ps -o ppid= $K) = $P ] && migrate 2 $P >/dev/null; end`, "^status 143\n$")
	c.ExpectStatus(nil, harness.DialogPrelude+"strace -qqo /dev/null sleep 600 & P=$!; until pgrep -xP $P sleep >/dev/null; do sleep 0.01; done; migrate 2 $P; pkill -P $P",
		0, "^$", "it traces its child")
}

// TestScatteredFamily: parents and children can migrate to any node in any order, wherever they were forked.
func TestScatteredFamily(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = "/" })
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	// Each child reports its parent when signalled, and then stops itself or exits.
	const breeder = `/usr/bin/python3 -uc '
import os, signal as s, sys
def spawn():
    s.pthread_sigmask(s.SIG_BLOCK, [10, 12])
    if pid := os.fork(): return pid
    os.close(0)
    while s.sigwait([10, 12]) == 10: print(os.getppid() == me)
    os._exit(7)
def wait(pid, how=0): return hex(os.waitpid(pid, how)[1])
def check(k): os.kill(k, 19); stop = wait(k, os.WUNTRACED); os.kill(k, 18); wait(k, os.WCONTINUED); os.kill(k, 12); return stop, wait(k)
me = os.getpid()
for line in sys.stdin: print(eval(line))
' `
	for _, moves := range []string{
		"K P2 K2",             // a child follows its parent
		"K P2 K2 K3",          // and migrates again
		"K P2 K2 K1",          // or returns home
		"K P2 K2 P3 P2 P1",    // the parent leaves it, and comes back
		"P2 K P3",             // forked away from home
		"P2 K P3 P2",          // the parent comes back to it
		"P2 K P1",             // or home without it
		"P2 K P1 K1 K3 P3 K2", // where it follows
		"P2 K K1 P1",          // or goes first
		"P2 K T3 T1 T2 T1 P3", // together
		"K P2 L P3 K3 T2",     // to where it has left another child
	} {
		c.Expect(nobody, harness.DialogPrelude+"run "+breeder+`; ask 0 >/dev/null; for m in `+moves+`; do case $m in
K) K=$(ask 'spawn()');; L) L=$(ask 'spawn()');; P?) migrate ${m#?} $P;; K?) migrate ${m#?} $K;; T?) migrate -t ${m#?} $P $K;; esac >/dev/null; done
kill -USR1 $K; read -r line <&4; echo $line; ask "check($K)"; [ -z "$L" ] || ask "check($L)" >/dev/null; end # `+moves, `^True\n\('0x137f', '0x700'\)\nstatus 0\n$`)
		if t.Failed() {
			t.Fatal(moves)
		}
	}
	for n := id.Node(1); n <= 3; n++ {
		c.WaitMatch(n, "cat /proc/.local/*/comm 2>/dev/null | grep -c 'ssi-surrogate\\|python'", "^0\n$")
	}
	// A child survives a crash of rexecd on the node where it was forked, and on its parent's nodes.
	c.RunLogin(1, harness.DialogPrelude+"run "+breeder+`; ask 0; migrate 3 $P; K=$(ask 'spawn()'); migrate 2 $P; : >waits
until [ -e go ]; do sleep 0.01; done; ask "check($K)"; end`, "tee", "/tmp/script")
	c.Expect(nil, "setsid -f sh /tmp/script </dev/null >/tmp/said 2>&1; until [ -e /tmp/waits ]; do sleep 0.01; done", "^$")
	for _, n := range []id.Node{3, 1, 2} {
		c.KillDaemon(n, "rexecd")
	}
	c.Script(1, "onall true; touch /tmp/go")
	c.WaitMatch(1, "tail -2 /tmp/said", `^\('0x137f', '0x700'\)\nstatus 0\n$`)
}

// TestMovedTogether: processes that migrate together keep their shared resources.
func TestMovedTogether(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = "/" })
	c.Install("together.py")
	const where = `for p in $(pgrep -g $P); do where_pid $p; done | sort -u`
	for tour, want := range map[string]string{"": "", "2": "2\nok\n", "2 3 1 3 2 1": "2\nok\n3\nok\n1\nok\n(.\nok\n){3}"} {
		c.Expect(nil, harness.DialogPrelude+`run setsid /usr/bin/python3 -u /srv/together.py `+lab.Addr(1)+`; ask; for n in `+tour+`; do migrate -g $n $P >/dev/null; `+where+`; ask; done; end`,
			"^ok\n"+want+"status 0\n$")
	}
	c.ExpectStatus(nil, harness.DialogPrelude+`run setsid /usr/bin/python3 -u /srv/together.py `+lab.Addr(1)+`; ask; migrate 2 $P; K=$(pgrep -nP $P); prlimit --nofile=0: -p $K
migrate -g 2 $P; prlimit --nofile=99: -p $K; `+where+`; ask; end`, 0, "^ok\n1\nok\nstatus 0\n$", `is shared with process \d+\n.*process \d+: its open file limit is 0`)
	// A busy pipeline, started locally or by onnode.
	for _, start := range []string{"", "onnode 2"} {
		c.Expect(nil, harness.DialogPrelude+`rm -f /srv/go; run setsid `+start+` bash -c 'seq 2000000 | cat | { head -c 70000; echo >&2; until [ -e /srv/go ]; do sleep 0.02; done; cat; } | md5sum' 2>$D/flows
until [ -s $D/flows ] && K=$(pgrep -g $P md5sum); do sleep 0.01; done; for n in 3 1 2 3; do migrate -g $n $P >/dev/null; where_pid $K; done; : >/srv/go; end; seq 2000000 | md5sum`,
			"^3\n1\n2\n3\n(6736d7273b6d064962343221daf13702  -\n)status 0\n6736d7273b6d064962343221daf13702  -\n$")
	}
	// The members migrated one by one, so their pipe is relayed through the home node. The pipe is full.
	c.Expect(nil, harness.DialogPrelude+`run setsid sh -c 'yes | md5sum'; until Y=$(pgrep -g $P yes) && K=$(pgrep -g $P md5sum); do sleep 0.01; done
migrate 2 $Y $K $P >/dev/null; migrate -g 3 $P >/dev/null; `+where+`; kill -PIPE $Y; end`, "^3\n[0-9a-f]{32}  -\nstatus 0\n$")
}

// TestMovedOrphans: the jobs of somebody who has logged out go to one node, one after the other.
func TestMovedOrphans(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Expect(nil, `cd /; setsid sh -c 'sh -c "sleep 98751 & sleep 98752 & wait" & sleep 98753 &' </dev/null >/dev/null 2>&1
for n in 1 2 3; do until P=$(pgrep -xf "sleep 9875$n"); do sleep 0.01; done; place=$(ps -o ppid=,pgid=,sid= -p $P)
migrate 2 $P >/dev/null; where_pid $P; [ "$(ps -o ppid=,pgid=,sid= -p $P)" = "$place" ]; done`, "^2\n2\n2\n$")
}

// TestDrain: processes that can migrate survive the shutdown of a drained node.
func TestDrain(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	c.Expect(nil, `cd /; { onnode 3 setsid -f sh -c 'exec 2>&-; sleep 98761; echo $? >/srv/status'; onnode 3 setsid -f sh -c "trap '' 16; exec sleep 98762"
setsid -f onnode 3 sleep 98763; } </dev/null >/dev/null 2>&1`, "^$")
	for _, n := range []string{"1", "2", "3"} {
		c.WaitProcesses(3, "sleep 9876"+n, 1)
	}
	// The output of the first passes through node 3's rexecd.
	const lost = `Job \d+ \("sh", 2 processes\) depends on node 3: .*pipe.*\nJob \d+ \("sleep"\) depends on node 3: .* pinned.*\n`
	const moved = `^Job \d+ .* has moved from node 3 to node [12], .*\n`
	c.ExpectStatus(nil, "clusternode_shutdown -h --drain -N 3", 1, moved+lost+"$", "work would be lost with node 3")
	c.WaitState(1, 3, api.Up)
	forced := strings.Replace(lost, "depends on", "runs elsewhere, but loses what it still uses on", 1)
	c.Expect(nil, "clusternode_shutdown -h --drain --force -N 3", moved+forced+"Node 3: poweroff now.\n$")
	c.WaitState(1, 3, api.Down)
	c.Expect(nil, "where_pid $(pgrep -xf 'sleep 98763')", "^1\n$")
	c.Expect(nil, "for n in 1 2; do onnode -l $n pkill -USR1 -xf 'sleep 9876[12]'; done; true", "^$")
	c.WaitMatch(1, "cat /srv/status", "^138\n$")
}

// TestReapedChild: a child that visited its parent's home node and was reaped elsewhere does not reappear when the
// parent returns home.
func TestReapedChild(t *testing.T) {
	t.Parallel()
	harness.StartOneRoot(t, 2).Expect(nil, `/usr/bin/python3 -Sc 'import ctypes, os
go = lambda node: ctypes.CDLL(None).syscall(0x5506, node)
go(2)
if os.fork() == 0:
    os._exit(go(1) + go(2))
print(os.wait()[1], go(1))
try:
    print(os.waitpid(-1, os.WNOHANG))
except ChildProcessError:
    print("no child")'`, "^0 0\nno child\n$")
}

// TestChildExitsDuringMigration: a parent gets the status of a remote child that exits while the parent is frozen and
// leaving its home node. The stopped target holds the migration after the dump; sh is too small for pre-copy.
func TestChildExitsDuringMigration(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	c.StartJob(1, "parent", harness.DialogPrelude+`run sh; ask echo >/dev/null; migrate 2 $P >/dev/null
ask 'sh -c "echo \$\$; exec sleep 600" &' >/srv/child; migrate 1 $P >/dev/null; echo $P >/srv/parent
mkfifo /run/go; echo ready; cat /run/go; migrate 3 $P >/dev/null; ask 'wait $! 2>&-; echo $?'; exec 3>&-; wait $P`)
	c.WaitOutput(1, "cat /run/parent", "ready")
	c.Must(3, "pkill", "-STOP", "-xf", "ssi rexecd")
	c.Must(1, "sh", "-c", ": >/run/go")
	c.WaitConsoleOutput(1, "grep State /proc/$(cat /srv/parent)/status", "tracing stop")
	c.Must(2, "sh", "-c", "kill $(cat /srv/child)")
	c.WaitConsoleOutput(1, "grep State /proc/$(cat /srv/child)/status", "zombie")
	c.Must(3, "pkill", "-CONT", "-xf", "ssi rexecd")
	c.ExpectEqual("the parent", c.WaitJob(1, "parent"), "ready\n143")
}
