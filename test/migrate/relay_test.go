package migrate_test

import (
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
// Each gets its own relay, so the order of their writes is not kept; docs/migration.md lists that fault.
func TestRelayOfTwoWriters(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	c.Expect(nil, harness.DialogPrelude+`mkfifo $D/5; cat <$D/5 >got & C=$!; exec 5>$D/5
run /usr/bin/python3 -uc 'import os, signal
signal.pthread_sigmask(0, [10]); print(input()); input()
if not (child := os.fork()): os.closerange(0, 3); signal.sigwait([10]); os.write(5, b"child "); os._exit(0)
print(child); input(); os.kill(child, 10); print(os.wait()[1]); os.write(5, b"parent")'
exec 5>&-; ask a; migrate 2 $P >/dev/null; child=$(ask); migrate 3 $child >/dev/null; migrate 3 $P >/dev/null
ask; end; wait $C; cat got`, "^a\n0\nstatus 0\n(child parent|parentchild )$")
}
