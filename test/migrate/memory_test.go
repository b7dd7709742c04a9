package migrate_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// startChurning starts a three-node lab with churn.c, and with leases long enough for the load.
func startChurning(t *testing.T) *harness.Cluster {
	if err := sys.ServesFaults(); err != nil {
		t.Skipf("skipped: post-copy needs userfaultfd(2) for faults of the kernel: %v", err)
	}
	c := harness.Start(t, 3, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = "/" })
	c.Install("churn.c")
	return c
}

// TestMemory: every copy method preserves memory that the process keeps changing.
func TestMemory(t *testing.T) {
	t.Parallel()
	c := startChurning(t)
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	const how = `how() { migrate --json "$@" $P | sed -n 's/.*"\(memory\)": *"\(.*\)".*/\2/p; s/.*"bytes_\(.*\)": *[0-9]\{8\}.*/\1/p' | xargs; }
`
	c.Expect(nobody, harness.DialogPrelude+how+`run /srv/churn 24; ask; how -n 2; how -n --memory post 2
for way in 2 '--memory pre 3' '--memory post 2' '--memory full 3' 1 '--memory post 3'; do how $way; ask; done
migrate --memory pre 1 $P 2>&1; migrate --memory none 1 $P 2>&1 | head -1; migrate --memory post 2 $P; end`, `^ok \d+
pre
later post
ahead pre(\+post)?\nok \d+
ahead pre\nok \d+
later post\nok \d+
full\nok \d+
later post\nok \d+
later post\nok \d+
.*cannot use pre-copy: the target is its home node
.*--memory must be full, pre or post, not "none"
\d+ has moved to node 2, with [\d.]+ MiB by post-copy; .*
status 0
$`)

	// If a process writes faster than the network can copy, the remaining pages follow by post-copy.
	testkit.Must(t, c.Delay(c.Context(), 2, 3, 5*time.Millisecond))
	c.Expect(nil, harness.DialogPrelude+how+`run onnode 2 /usr/bin/python3 -uc 'import sys, threading
b, lock = bytearray(16 << 20), threading.Lock()
def write():
    while True:
        with lock: b[::4096] = bytes([(b[0] + 1) % 256]) * 4096
threading.Thread(target=write, daemon=True).start()
for line in sys.stdin:
    with lock: print(len(set(b[::4096])), b.count(0) >= len(b) - 4096)'; ask; how 3; ask; end`,
		`^1 True\nahead later pre\+post\n1 True\nstatus 0\n$`)

	// MADV_WIPEONFORK also covers pages that have not arrived.
	c.Expect(nil, `onnode -n 2 /usr/bin/python3 -Suc 'import ctypes, mmap, os
m = mmap.mmap(-1, 24 << 20, mmap.MAP_PRIVATE); m[::4096] = b"x" * 6144
assert ctypes.CDLL(None).syscall(0x5506, 3) == 0
m.madvise(18)
if os.fork(): os.wait()
print(m[::4096].count(b"x"))'`, "^0\n6144\n$")

	// During post-copy the process forks, remaps memory and requests another migration, which waits for the pages.
	c.Expect(nobody, harness.DialogPrelude+`run onnode 2 /srv/churn 16; ask migrate 3 fork; ask migrate 2 shuffle; ask migrate 3 touch >/dev/null
ask migrate 2 touch >/dev/null; ask migrate 1 fork; ask migrate 2 fork; end`, `^(ok \d+\n){4}status 0\n$`)

	// A checkpoint also waits. A process that exits needs no more pages, and nothing leaks.
	testkit.Must(t, c.Delay(c.Context(), 1, 3, 20*time.Millisecond))
	c.Expect(nil, harness.DialogPrelude+`run /srv/churn 16 calm; ask migrate 3; ask migrate 1; ssi checkpoint $P $D/image >/dev/null; ask shuffle
ask migrate 3; end`, `^(ok \d+\n){4}status 0\n$`)
	awaitNoTransfers(c)
}

// awaitNoTransfers waits until post-copy has left no descriptor or process on any node.
func awaitNoTransfers(c *harness.Cluster) {
	c.T.Helper()
	for n := id.Node(1); n <= 3; n++ {
		c.WaitMatch(n, `ls -l /proc/$(pgrep -P 1 -xf 'ssi rexecd')/fd/ | grep -E 'userfaultfd|ssi-pull'
pgrep -lx ssi-holder; pgrep -lx ssi-rescuer; echo end`, "^end\n$")
	}
}

// TestMemoryLosses: post-copy survives daemon restarts. A process whose pages are lost is killed.
func TestMemoryLosses(t *testing.T) {
	t.Parallel()
	c := startChurning(t)
	// lacking migrates a process from node 2, has it fork two more, and calls lose while all three lack pages.
	lacking := func(to id.Node, then, want string, lose func(child, orphan string)) {
		t.Helper()
		testkit.Must(t, c.Delay(c.Context(), 2, to, 150*time.Millisecond)) // 128 MiB take 5 s and more then
		c.RunLogin(1, harness.DialogPrelude+`run onnode 2 /srv/churn 128 calm 2>/dev/null; C=$(ask migrate `+to.String()+` child)
O=$(ask orphan); echo $C $O >pids; until rm go 2>/dev/null; do sleep 0.01; done; `+then, "tee", "/tmp/script")
		c.Expect(nil, "setsid -f sh /tmp/script </dev/null >/tmp/said 2>&1", "^$")
		var child, orphan string
		_, err := fmt.Sscan(c.Must(1, "sh", "-c", "until [ -s /tmp/pids ]; do sleep 0.01; done; cat /tmp/pids; rm /tmp/pids"), &child, &orphan)
		testkit.Must(t, err)
		lose(child, orphan)
		testkit.Must(t, c.Heal(c.Context(), 0, 0))
		c.Must(1, "touch", "/tmp/go")
		c.WaitMatch(1, "cat /tmp/said", want)
	}
	const verify = "ask shuffle; for p in $C $O; do kill -USR1 $p; head -1 <&4; done; end"
	const intact = `^ok \d+\n(its child is ok\n){2}status 0\n$`
	lacking(3, verify, intact,
		func(child, _ string) {
			for n := id.Node(2); n <= 3; n++ {
				c.WaitMatch(3, "grep -c ' um ' /proc/"+child+"/smaps", "^[1-9]") // it still lacks pages
				c.KillDaemon(n, "node")
			}
			if allMoves() { // cut the link for longer than the reply timeout
				c.WaitServing(harness.FirstNodes(3))
				testkit.Must(t, errors.Join(c.Cut(c.Context(), 2, 3, false), retry.Pause(c.Context(), 6*time.Second)))
			}
		})
	c.WaitServing(harness.FirstNodes(3))

	for _, to := range []id.Node{1, 3} {
		if to == 3 && testing.Short() { // TestRexecdKillsDuringPostCopy has a target other than home
			break
		}
		lacking(to, verify, intact, func(child, _ string) {
			for _, n := range []id.Node{to, 2} {
				c.WaitMatch(to, "grep -c ' um ' /proc/"+child+"/smaps", "^[1-9]")
				c.KillDaemon(n, "rexecd")
			}
		})
	}
	if !testing.Short() {
		for n := id.Node(2); n <= 3; n++ { // PID 1 restarts a stopped daemon
			lacking(3, verify, intact, func(string, string) { c.StopDaemon(n, "rexecd") })
		}
	}
	awaitNoTransfers(c)

	lacking(3, "end 2>/dev/null", "^status 137\n$", func(child, orphan string) {
		testkit.Must(t, c.Crash(c.Context(), 2))
		c.WaitLog(3, "the rest of its memory is lost", "node 2 has left", child, orphan)
	})
	testkit.ExpectFailure(t, "a process does not survive the loss of power on node 2 during post-copy",
		c.Must(1, "cat", "/tmp/said") != "status 0\n")
}

// TestRexecdKillsDuringPostCopy: a process that leaves home survives rexecd on both nodes while it and its children
// fork, remap, unmap and wait for pages.
func TestRexecdKillsDuringPostCopy(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startChurning(t)
	testkit.Must(t, c.Delay(c.Context(), 1, 2, 150*time.Millisecond))
	c.RunLogin(1, harness.DialogPrelude+`run /srv/churn 128 calm 2>/dev/null; C=$(ask migrate 2 child)
echo $C >child; ask fork; kill -USR1 $C; head -1 <&4; end`, "tee", "/tmp/script")
	c.Expect(nil, "setsid -f sh /tmp/script </dev/null >/tmp/said 2>&1", "^$")
	c.WaitMatch(1, "cat /tmp/child", `^\d+\n$`)
	c.WaitMatch(2, "pgrep -cx churn", "^4\n$")
	for _, n := range []id.Node{2, 1, 2} {
		c.WaitMatch(2, "pgrep -cx ssi-rescuer", "^1\n$") // the transfer continues
		c.KillDaemon(n, "rexecd")
	}
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitMatch(1, "cat /tmp/said", `^ok \d+\nits child is ok\nstatus 0\n$`)
	awaitNoTransfers(c)
}
