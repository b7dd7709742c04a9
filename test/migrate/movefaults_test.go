package migrate_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// allMoves reports whether to run the long migration tests, as `make test-all AREA=migrate` does.
func allMoves() bool { return os.Getenv("SSI_TEST_MOVES") != "" }

// talker is like hasher, but sends each line through a connection to itself.
const talker = `/usr/bin/python3 -uc '
import ctypes, hashlib, socket, sys, concurrent.futures as f
h, pool, ballast, l = hashlib.md5(), f.ThreadPoolExecutor(), b"x" * int(sys.argv[1]), socket.create_server(("", 0))
a = socket.create_connection(l.getsockname()); b = l.accept()[0]
for line in sys.stdin:
    a.send(line.encode()); pool.submit(h.update, b.recv(9)).result()
    print(h.hexdigest()[:4], ballast.count(b"x"), ctypes.CDLL(None).syscall(0x5501))
' `

// sharer is a parent and a child that count lines in memory that they share. They print the count and where they run.
const sharer = `setsid /usr/bin/python3 -uc '
import ctypes, mmap, os, sys, concurrent.futures as f
shared, (orders, order), (answers, answer) = mmap.mmap(-1, 1000000), os.pipe(), os.pipe()
def where(): return ctypes.CDLL(None).syscall(0x5501)
if os.fork() == 0:
    os.close(0); os.close(order)
    while os.read(orders, 1): shared[0] += 1; os.write(answer, bytes([where()]))
    os._exit(7)
os.close(answer); pool = f.ThreadPoolExecutor()
for line in sys.stdin:
    pool.submit(os.write, order, b"o").result(); child = os.read(answers, 1)[0]
    print(shared[0], child == where(), child)
os.close(order); assert os.wait()[1] == 7 << 8
' `

// faultPoints are the points in docs/migration.md, numbered from 1. Each has a shell condition by which the source or
// the target detects that process $P has reached it.
var faultPoints = [...]struct {
	atTarget bool
	when     string
}{
	1: {false, "! grep -qs 'TracerPid:.0' /proc/$P/status"},
	2: {true, "[ -e /proc/$P ]"},
	3: {true, "grep -qs '^Threads:.2' /proc/$P/status"},
	4: {false, "! grep -qs python /proc/$P/cmdline"},
}

// moveFault is a fault at one point of a migration. It hits the node that detects the point: "node" and "rexecd" kill
// that daemon, "pause" freezes the node, and "cut" cuts the network. "origin" always kills rexecd on the origin.
type moveFault struct {
	from, to id.Node
	point    int
	what     string
	group    bool
}

func (f moveFault) String() string {
	return fmt.Sprintf("%s-%dto%d-%d-%s", map[bool]string{false: "one", true: "group"}[f.group], f.from, f.to, f.point, f.what)
}

// script returns a script that starts the program and migrates it once /tmp/go exists, and its expected output.
func (f moveFault) script() (script, says string) {
	program, flags, nodes := talker+"1000000", "", fmt.Sprintf("[%d%d]", f.from, f.to)
	switch {
	case f.what != "origin":
	case f.point == 1:
		nodes = f.from.String()
	case f.point == 4:
		nodes = f.to.String()
	}
	if says = "^60b7 1000000 1\ndd8c 1000000 "; f.group {
		program, flags, says = sharer, "-g", "^1 True 1\n2 True "
	}
	// The freezer cannot stop the process that holds the pages for post-copy.
	if f.what == "pause" && f.point == 4 {
		flags += " --memory full"
	}
	return harness.DialogPrelude + fmt.Sprintf(`run %s; ask a; migrate %s %d $P >/dev/null; echo $P $(pgrep -P $P) >pid
until rm go 2>/dev/null; do sleep 0.01; done; migrate %[2]s %[4]d $P >/dev/null 2>&1; ask b; end`, program, flags, f.from, f.to),
		says + nodes + "\nstatus 0\n$"
}

// allFaults returns every fault at every point of every route.
func allFaults() (faults []moveFault) {
	for _, group := range []bool{true, false} {
		for point := 1; point < len(faultPoints); point++ {
			faults = append(faults, moveFault{1, 2, point, "origin", group})
		}
		faults = append(faults, moveFault{1, 2, 2, "rexecd", group}, moveFault{2, 3, 2, "rexecd", group})
		for _, way := range [][2]id.Node{{1, 2}, {2, 3}, {2, 1}} {
			for point := 1; point < len(faultPoints); point++ {
				for _, what := range []string{"node", "cut", "pause"} {
					if way[1] != 1 || !faultPoints[point].atTarget { // the home node creates nothing before the commit
						faults = append(faults, moveFault{way[0], way[1], point, what, group})
					}
				}
			}
		}
	}
	return faults
}

// TestMigrateFaults: after any fault during a migration, exactly one copy of the program continues, with its
// connections. The test also crashes nodes.
func TestMigrateFaults(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan")) // a killed daemon must restart within the lease
	faults := []moveFault{{1, 2, 1, "node", false}, {1, 2, 2, "rexecd", false}, {1, 2, 3, "node", false},
		{1, 2, 4, "node", true}, {1, 2, 3, "cut", false}, {1, 2, 1, "origin", true}, {1, 2, 1, "origin", false},
		{1, 2, 4, "origin", false}, {2, 3, 1, "node", false}, {2, 3, 2, "rexecd", false}, {2, 3, 3, "node", false},
		{2, 3, 4, "pause", false}, {2, 1, 1, "node", false}}
	if allMoves() {
		faults = allFaults()
	}
	for _, fault := range faults {
		if !t.Run(fault.String(), func(t *testing.T) { moveWith(c.For(t), fault) }) {
			t.FailNow()
		}
	}

	// A process survives the death of its home node. If its current node dies, its parent sees it killed.
	c.Expect(nil, "onnode 3 setsid -f sh -c 'sleep 98761; :' </dev/null >/dev/null 2>&1; setsid -f sh -c 'sleep 98762; echo $? >/tmp/status' </dev/null >/dev/null 2>&1", "^$")
	c.WaitMatch(1, "migrate 2 $(pgrep -xf 'sleep 98761')", "has moved")
	c.WaitMatch(1, "migrate 3 $(pgrep -xf 'sleep 98762')", "has moved")
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.WaitMatch(1, "cat /tmp/status", "^137\n$")
	c.WaitMatch(2, "ps -o ppid= $(pgrep -xf 'sleep 98761')", "^ *1\n$")
}

func moveWith(c *harness.Cluster, f moveFault) {
	const late, lasts = 100 * time.Millisecond, time.Second // delay that slows each step; length of a cut or pause
	var wg sync.WaitGroup
	script, says := f.script()
	c.RunLogin(1, script, "tee", "/tmp/script")
	c.Expect(nil, "setsid -f sh /tmp/script </dev/null >/tmp/said 2>&1", "^$") // detached, to survive rexecd
	pids := strings.Fields(c.Must(1, "sh", "-c", "until [ -s /tmp/pid ]; do sleep 0.01; done; cat /tmp/pid; rm /tmp/pid"))
	testkit.Must(c.T, c.Delay(c.Context(), f.from, f.to, late))
	node := f.from
	if faultPoints[f.point].atTarget {
		node = f.to
	}
	wg.Go(func() {
		role := f.what
		if role == "origin" && node == f.from {
			role = "rexecd"
		}
		priority := ""
		if role == "rexecd" && f.point <= 2 { // the expected result requires the kill to precede the commit
			priority = "chrt -r -p 1 $$; "
		}
		c.Try(node, "sh", "-c", priority+fmt.Sprintf("P=%s; role=$(pgrep -P 1 -xf 'ssi %s'); : >/tmp/lurks; until %s; do sleep 0.005; done; kill -9 $role",
			pids[0], role, faultPoints[f.point].when))
		var err error
		switch role {
		case "origin":
			c.Try(f.from, "sh", "-c", "kill -9 $(pgrep -P 1 -xf 'ssi rexecd')")
		case "cut":
			err = c.Cut(c.Context(), f.from, f.to, false)
			err = errors.Join(err, retry.Pause(c.Context(), lasts), c.Heal(c.Context(), 0, 0))
		case "pause":
			err = c.Pause(c.Context(), node)
			err = errors.Join(err, retry.Pause(c.Context(), lasts), c.Resume(c.Context(), node))
		}
		if err != nil {
			c.T.Error(err)
		}
	})
	c.Must(node, "sh", "-c", "until rm /tmp/lurks 2>/dev/null; do sleep 0.01; done")
	c.Must(1, "touch", "/tmp/go")
	wg.Wait()
	c.WaitMatch(1, "cat /tmp/said", says)
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	c.WaitServing(harness.FirstNodes(3))
	for n := id.Node(2); n <= 3; n++ {
		c.WaitMatch(n, "cd /proc/.local; ls -d "+strings.Join(pids, " ")+" 2>/dev/null", "^$") // no copy is left
	}
}

// TestSourceRexecdKilled checks that a migrated process stays on its node if rexecd crashes there before the commit
// of another migration. A stopped rexecd on the target prevents that commit. Pre-copy would let the process run.
func TestSourceRexecdKilled(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"))
	for _, job := range []struct{ name, program, flags, want string }{
		{"one", talker + "1000000", "--memory full", "60b7 1000000 1\ndd8c 1000000 2\n.... 1000000 3\n"},
		{"group", sharer, "-g", "1 True 1\n2 True 2\n3 True 3\n"},
	} {
		c.StartJob(1, job.name, harness.DialogPrelude+fmt.Sprintf(`run %s; ask a; migrate %s 2 $P >/dev/null; echo $P >/run/pid
until rm /run/go 2>/dev/null; do sleep 0.01; done; migrate %[2]s 3 $P >/dev/null 2>&1 || ask b
until rm /run/go 2>/dev/null; do sleep 0.01; done; migrate %[2]s 3 $P >/dev/null; ask c; end`, job.program, job.flags))
		pid := c.Script(1, "until [ -s /run/pid ]; do sleep 0.01; done; cat /run/pid; rm /run/pid")
		resume := c.StopDaemon(3, "rexecd")
		c.Must(1, "touch", "/run/go")
		c.WaitConsoleOutput(3, `ss -Hx | awk '$4 > 8000 { print "the dump is queued" }'`, "queued")
		c.WaitConsoleOutput(2, "cat /proc/"+pid+"/status", "tracing stop")
		c.KillDaemon(2, "rexecd")
		resume()
		c.WaitMatch(1, "cat /run/"+job.name, " 2\n")
		c.WaitMatch(3, "ls -d /proc/.local/"+pid+" 2>/dev/null", "^$")
		c.Must(1, "touch", "/run/go")
		c.WaitMatch(1, "cat /run/"+job.name, "^"+job.want+"status 0\n")
	}
}

// TestMovedLosses: forwarded connections survive restarts of the node daemons and of their owner's rexecd.
func TestMovedLosses(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	c.RunLogin(1, harness.DialogPrelude+"run "+talker+`9; ask a; migrate 2 $P >/dev/null
for i in 1 2 3; do : >waits; until rm go 2>/dev/null; do sleep 0.01; done; ask b; done; end`, "tee", "/tmp/script")
	c.Expect(nil, "setsid -f sh /tmp/script </dev/null >/tmp/said 2>&1", "^$")
	for _, victim := range []struct {
		node id.Node
		role string
	}{{1, "node"}, {2, "node"}, {1, "rexecd"}} {
		c.Must(1, "sh", "-c", "until rm /tmp/waits 2>/dev/null; do sleep 0.01; done")
		c.KillDaemon(victim.node, victim.role)
		c.Must(1, "touch", "/tmp/go")
	}
	c.WaitMatch(1, "cat /tmp/said", `^60b7 9 1\ndd8c 9 2\n(\w+ 9 2\n){2}status 0\n$`)
}

// TestManyMoves: repeated migrations leak nothing.
func TestManyMoves(t *testing.T) {
	t.Parallel()
	c, moves := harness.StartOneRoot(t, 3), 12
	if allMoves() {
		moves = 1000
	}
	tour := func(moves int) {
		for ; moves > 0; moves -= 250 { // in batches that fit one command's timeout
			c.Expect(nil, harness.DialogPrelude+"run "+talker+fmt.Sprintf("9; ask a; for i in $(seq %d); do migrate $((i %% 3 + 1)) $P >/dev/null; done; ask b; end",
				min(moves, 250)), "^60b7 9 1\ndd8c 9 [123]\nstatus 0\n$")
		}
	}
	commands := func(n int) {
		c.Expect(nil, fmt.Sprintf("for i in $(seq %d); do echo $i | onnode $((i %% 2 + 2)) cat; done | wc -l", n), fmt.Sprintf("^%d\n$", n))
	}
	threads := func(n id.Node) (count int) {
		fmt.Sscan(c.Must(n, "sh", "-c", "ls /proc/$(pgrep -P 1 -xf 'ssi rexecd')/task | wc -l"), &count)
		return count
	}
	const spareThreads = 10 // the Go runtime keeps threads that were in concurrent system calls
	const census = "wc -l </proc/self/mounts; ls /run/ssi/rexec /run/ssi/surrogates | wc -l; ls -d /proc/.local/[0-9]* | wc -l"
	tour(6)
	commands(6)
	hadThreads := [...]int{threads(1), threads(2), threads(3)}
	before := map[id.Node]map[string]harness.Usage{1: c.DaemonUsage(1), 2: c.DaemonUsage(2), 3: c.DaemonUsage(3)}
	had := func(n id.Node) (counts [3]int) {
		fmt.Sscan(c.RunLogin(n, "", "sh", "-c", census).Stdout, &counts[0], &counts[1], &counts[2])
		return counts
	}
	was := [...][3]int{had(1), had(2), had(3)}
	tour(moves)
	commands(max(moves/2, 4*spareThreads))
	c.CheckNoLeaks(before, "node", "rexecd")
	for i, was := range was {
		testkit.Eventually(t, fmt.Sprintf("node %d has no more mounts, notes, processes and threads than %v, %d", i+1, was, hadThreads[i]), func() bool {
			is := had(id.Node(i + 1))
			return is[0] > 0 && is[0] <= was[0] && is[1] <= was[1] && is[2] <= was[2] && threads(id.Node(i+1)) <= hadThreads[i]+spareThreads
		})
	}
}

// TestReturnEndsSession: rexecd keeps nothing for a process that has returned home and is still running.
func TestReturnEndsSession(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.StartJob(1, "job", "sleep 9007")
	c.WaitProcesses(1, "sleep 9007", 1)
	pid := strings.TrimSpace(c.Must(1, "pgrep", "-xf", "sleep 9007"))
	c.Script(1, "for i in $(seq 40); do migrate $((i % 2 + 1)) "+pid+"; done")
	testkit.Eventually(t, "rexecd has no pidfd for the process", func() bool {
		return !strings.Contains(c.Must(1, "sh", "-c", "cat /proc/$(pgrep -P 1 -xf 'ssi rexecd')/fdinfo/*; true"), "Pid:\t"+pid+"\n")
	})
}
