package test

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
)

// allMoves reports whether the long tests of moves are wanted: `make test-moves`.
func allMoves() bool { return os.Getenv("SSI_TEST_MOVES") != "" }

// talker is hasher for whom each line goes through a connection to itself.
const talker = `/usr/bin/python3 -uc '
import ctypes, hashlib, socket, sys, concurrent.futures as f
h, pool, ballast, l = hashlib.md5(), f.ThreadPoolExecutor(), b"x" * int(sys.argv[1]), socket.create_server(("", 0))
a = socket.create_connection(l.getsockname()); b = l.accept()[0]
for line in sys.stdin:
    a.send(line.encode()); pool.submit(h.update, b.recv(9)).result()
    print(h.hexdigest()[:4], ballast.count(b"x"), ctypes.CDLL(None).syscall(0x5501))
' `

// faultPoints are those of docs/migration.md, from 1: how the origin, or the target, sees that process $P is there.
var faultPoints = [...]struct {
	atTarget bool
	when     string
}{
	1: {false, "! grep -qs 'TracerPid:.0' /proc/$P/status"},
	2: {true, "[ -e /proc/$P ]"},
	3: {true, "grep -qs '^Threads:.2' /proc/$P/status"},
	4: {false, "! grep -qs python /proc/$P/cmdline"},
}

// moveFault is what happens at a point of a move, to the node that sees it: "node" or "rexecd" is killed, it has a
// "pause", or the network a "cut".
type moveFault struct {
	from, to id.Node
	point    int
	what     string
}

// TestMigrateFaults: whatever fails within a move, the program goes on, once, with its connections; and nodes die.
func TestMigrateFaults(t *testing.T) {
	t.Parallel()
	c := start(t, 3, profile("wan")) // a daemon that is killed has to be back within the lease, on a busy computer, too
	faults := []moveFault{{1, 2, 1, "node"}, {1, 2, 2, "rexecd"}, {1, 2, 3, "node"}, {1, 2, 4, "node"}, {1, 2, 3, "cut"},
		{2, 3, 1, "node"}, {2, 3, 2, "rexecd"}, {2, 3, 3, "node"}, {2, 3, 4, "pause"}, {2, 1, 1, "node"}}
	if allMoves() {
		faults = []moveFault{{1, 2, 2, "rexecd"}, {2, 3, 2, "rexecd"}}
		for _, way := range [][2]id.Node{{1, 2}, {2, 3}, {2, 1}} {
			for point := 1; point < len(faultPoints); point++ {
				for _, what := range []string{"node", "cut", "pause"} {
					if way[1] != 1 || !faultPoints[point].atTarget { // at home nothing is made before the commit
						faults = append(faults, moveFault{way[0], way[1], point, what})
					}
				}
			}
		}
	}
	for _, fault := range faults {
		if c.moveWith(fault); t.Failed() {
			t.Fatalf("with %+v", fault)
		}
	}

	// The node where it was made dies: it lives on. That where it lives does: its parent sees a kill.
	c.stock(nil, "onnode 3 setsid -f sh -c 'sleep 98761; :' </dev/null >/dev/null 2>&1; setsid -f sh -c 'sleep 98762; echo $? >/tmp/status' </dev/null >/dev/null 2>&1", "^$")
	c.says(1, "migrate 2 $(pgrep -xf 'sleep 98761')", "has moved")
	c.says(1, "migrate 3 $(pgrep -xf 'sleep 98762')", "has moved")
	testkit.Must(t, c.Crash(c.ctx(), 3))
	c.state(1, 3, api.Down)
	c.says(1, "cat /tmp/status", "^137\n$")
	c.says(2, "ps -o ppid= $(pgrep -xf 'sleep 98761')", "^ *1\n$")
}

func (c *cluster) moveWith(f moveFault) {
	const late, lasts = 100 * time.Millisecond, time.Second // so that each step takes its time; of a cut or a pause
	var wg sync.WaitGroup
	wg.Go(func() {
		c.stock(nil, talk+"run "+talker+fmt.Sprintf(`1000000; ask a; migrate %d $P >/dev/null; echo $P >pid
until rm go 2>/dev/null; do sleep 0.01; done; migrate %d $P >/dev/null 2>&1; ask b; end`, f.from, f.to),
			fmt.Sprintf("^60b7 1000000 1\ndd8c 1000000 [%d%d]\nstatus 0\n$", f.from, f.to))
	})
	pid := strings.TrimSpace(c.do(1, "sh", "-c", "until [ -s /tmp/pid ]; do sleep 0.01; done; cat /tmp/pid; rm /tmp/pid"))
	testkit.Must(c.t, c.Delay(c.ctx(), f.from, f.to, late))
	node := f.from
	if faultPoints[f.point].atTarget {
		node = f.to
	}
	wg.Go(func() {
		c.try(node, "sh", "-c", fmt.Sprintf("P=%s; role=$(pgrep -xf 'ssi %s'); : >/tmp/lurks; until %s; do sleep 0.005; done; kill -9 $role",
			pid, f.what, faultPoints[f.point].when))
		var err error
		switch f.what {
		case "cut":
			err = c.Cut(c.ctx(), f.from, f.to, false)
			err = errors.Join(err, retry.Pause(c.ctx(), lasts), c.Heal(c.ctx(), 0, 0))
		case "pause":
			err = c.Pause(c.ctx(), node)
			err = errors.Join(err, retry.Pause(c.ctx(), lasts), c.Resume(c.ctx(), node))
		}
		if err != nil {
			c.t.Error(err)
		}
	})
	c.do(node, "sh", "-c", "until rm /tmp/lurks 2>/dev/null; do sleep 0.01; done")
	c.do(1, "touch", "/tmp/go")
	wg.Wait()
	testkit.Must(c.t, c.Heal(c.ctx(), 0, 0))
	c.whole(first(3))
	for n := id.Node(2); n <= 3; n++ {
		c.says(n, "ls -d /proc/.local/"+pid+" 2>/dev/null", "^$") // no copy is left
	}
}

// TestMovedLosses: connections outlive the node daemons on their way. When their owner loses them they do not hang.
func TestMovedLosses(t *testing.T) {
	t.Parallel()
	c := start(t, 2, profile("wan"))
	c.login(1, talk+"run "+talker+`9; ask a; migrate 2 $P >/dev/null
for i in 1 2 3; do : >waits; until rm go 2>/dev/null; do sleep 0.01; done; ask b; done; end`, "tee", "/tmp/script")
	c.stock(nil, "setsid -f sh /tmp/script </dev/null >/tmp/said 2>&1", "^$")
	for _, victim := range []struct {
		node id.Node
		role string
	}{{1, "node"}, {2, "node"}, {1, "rexecd"}} {
		c.do(1, "sh", "-c", "until rm /tmp/waits 2>/dev/null; do sleep 0.01; done")
		c.killRole(victim.node, victim.role)
		c.do(1, "touch", "/tmp/go")
	}
	c.says(1, "cat /tmp/said", `^60b7 9 1\ndd8c 9 2\n\w+ 9 2\n(?s:.*)ConnectionResetError(?s:.*)status 1\n$`)
}

// TestManyMoves: they leave nothing behind.
func TestManyMoves(t *testing.T) {
	t.Parallel()
	c, moves := startMoving(t, 3), 12
	if allMoves() {
		moves = 1000
	}
	tour := func(moves int) {
		for ; moves > 0; moves -= 250 { // within the patience of one command
			c.stock(nil, talk+"run "+talker+fmt.Sprintf("9; ask a; for i in $(seq %d); do migrate $((i %% 3 + 1)) $P >/dev/null; done; ask b; end",
				min(moves, 250)), "^60b7 9 1\ndd8c 9 [123]\nstatus 0\n$")
		}
	}
	const census = "wc -l </proc/self/mounts; ls /run/ssi/rexec /run/ssi/surrogates | wc -l; ls -d /proc/.local/[0-9]* | wc -l"
	tour(6)
	before := map[id.Node]map[string]size{1: c.roles(1), 2: c.roles(2), 3: c.roles(3)}
	had := func(n id.Node) (counts [3]int) {
		fmt.Sscan(c.login(n, "", "sh", "-c", census).stdout, &counts[0], &counts[1], &counts[2])
		return counts
	}
	was := [...][3]int{had(1), had(2), had(3)}
	tour(moves)
	c.compareRoles(before, "node", "rexecd")
	for i, was := range was {
		testkit.Eventually(t, fmt.Sprintf("node %d has no more mounts, notes and processes than %v", i+1, was), func() bool {
			is := had(id.Node(i + 1))
			return is[0] > 0 && is[0] <= was[0] && is[1] <= was[1] && is[2] <= was[2]
		})
	}
}
