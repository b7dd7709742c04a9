package migrate_test

import (
	"strings"
	"testing"

	"ssi/test/harness"
)

// awaitNoRelays defines a shell function that waits until a node's rexecd has no relay.
const awaitNoRelays = `no_relays() { onnode $1 sh -c 'while grep -q ssi-relay /proc/$(pgrep -P 1 -xf "ssi rexecd")/maps; do sleep 0.01; done' </dev/null; }
`

// TestRelaysPassDescriptors: pipes, sockets and files cross each kind of relayed socket in both directions, and keep
// working when their receiver migrates again.
func TestRelaysPassDescriptors(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "passing.py")
	c.Expect(nil, harness.DialogPrelude+awaitNoRelays+`run /usr/bin/python3 /srv/passing.py; ask
migrate 2 $P >/dev/null; ask; ask inodes; migrate -n 3 $P >/dev/null; ask; migrate 3 $P >/dev/null; no_relays 2; ask
migrate -n 1 $P >/dev/null; ask; migrate 1 $P >/dev/null; ask inodes; ask; no_relays 3; migrate 2 $P >/dev/null; ask; end
no_relays 1; no_relays 2`, "^ok\nok\nsubstitutes\nok\nok\nok\noriginal\nok\nok\nstatus 42\n$")
}

// TestRelayOfTwoWriters: a substitute that two processes have inherited serves both when they leave one by one.
func TestRelayOfTwoWriters(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	c.Expect(nil, harness.DialogPrelude+`mkfifo $D/5; cat <$D/5 >got & C=$!; exec 5>$D/5
run /usr/bin/python3 -uc 'import os, signal
signal.pthread_sigmask(0, [10]); print(input()); input()
if not (child := os.fork()): os.closerange(0, 3); signal.sigwait([10]); os.write(5, b"child "); os._exit(0)
print(child); input(); os.kill(child, 10); print(os.wait()[1]); os.write(5, b"parent")'
exec 5>&-; ask a; migrate 2 $P >/dev/null; child=$(ask); migrate 3 $child >/dev/null; migrate 3 $P >/dev/null
ask; end; wait $C; cat got`, "^a\n0\nstatus 0\nchild parent$")
}

// TestRelayOfParentAndChild: the two write in turns to one pipe after they have come to a node one by one. Each can
// leave again.
func TestRelayOfParentAndChild(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	for _, order := range []string{"$child $P", "$P $child"} {
		c.Expect(nil, harness.DialogPrelude+`mkfifo $D/5; cat <$D/5 >got & C=$!; exec 5>$D/5
run /usr/bin/python3 -uc 'import os, signal
signal.pthread_sigmask(0, [10]); parent = os.getpid(); input()
if not (child := os.fork()):
	os.closerange(0, 3)
	for _ in range(201): signal.sigwait([10]); os.write(5, b"c"); os.kill(parent, 10)
	os._exit(0)
print(child); input()
for _ in range(200): os.write(5, b"p"); os.kill(child, 10); signal.sigwait([10])
print("done"); input(); os.kill(child, 10); print(os.wait()[1]); os.write(5, b"end")'
exec 5>&-; child=$(ask); for p in `+order+`; do migrate 2 $p >/dev/null; done; ask
for p in `+order+`; do migrate 3 $p >/dev/null; done; ask; end; wait $C; cat got`,
			"^done\n0\nstatus 0\n(pc){200}cend$")
	}
}

// TestRelayBeforeExit: a parent learns of an exit only when what the child has written to a relayed pipe is there.
func TestRelayBeforeExit(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	c.StartJob(2, "reader", "mkfifo /run/order; cat <>/run/order")
	c.WaitOutput(2, "ls /run", "order")
	c.StartJob(1, "parent", `/usr/bin/python3 -c 'import ctypes, os, signal
def migrate(n): assert ctypes.CDLL(None).syscall(0x5506, n) >= 0
signal.pthread_sigmask(0, [10]); migrate(2); w = os.open("/run/order", os.O_WRONLY); migrate(3)
os.write(1, b"ready"); signal.sigwait([10]); os.write(w, b"child "); os._exit(0)'; echo " exited $?"`)
	c.WaitOutput(1, "cat /run/parent", "ready")
	resume := c.StopDaemon(2, "rexecd")
	c.Must(3, "sh", "-c", "pkill -USR1 -x python3; while pgrep -x python3; do sleep 0.01; done")
	if !strings.Contains(c.Script(1, "onnode 3 true; cat /run/parent"), "exited") { // the exit had time to arrive
		resume()
		c.WaitOutput(1, "cat /run/parent", "exited 0")
		resume = func() {}
	}
	c.Must(2, "sh", "-c", "echo parent >/run/order")
	resume()
	c.WaitOutput(2, "cat /run/reader", "parent")
	c.ExpectEqual("the pipe", c.Script(2, "cat /run/reader"), "child parent")
}

// TestExitWithFullRelay: a parent may read what its child has written only after the exit, although it does not fit.
func TestExitWithFullRelay(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Expect(nil, `/usr/bin/python3 -c 'import ctypes, os
r, w = os.pipe(); go, closed = os.pipe()
if not os.fork():
	os.close(r), os.close(closed), os.read(go, 1), os.close(go); assert ctypes.CDLL(None).syscall(0x5506, 2) >= 0
	for _ in range(2000): os.write(w, b"c" * 100)
	os._exit(0)
os.close(w), os.close(go), os.close(closed); print(os.wait()[1], len(os.fdopen(r, "rb").read()))'`, "^0 200000\n$")
}
