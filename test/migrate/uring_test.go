package migrate_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestOldUringMigrates has a ring with more requests than a target repeats during a freeze.
func TestOldUringMigrates(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Install("oldring.c")
	const start = harness.DialogPrelude + "run setsid /srv/oldring 51000000; ask; "
	c.Expect(nil, start+"migrate 2 $P >/dev/null; ask; where_pid $P; migrate 1 $P >/dev/null; ask; end",
		"^51000001\n51000002\n2\n51000003\nstatus 0\n$")
	c.Expect(nil, `cd /srv; mkfifo in; setsid -f sh -c './oldring 51000000 <>in >out; true' </dev/null >/dev/null 2>&1
ask() { echo >in; until grep -qx $1 out; do sleep 0.1; done; }
ask 51000001; P=$(pgrep -x oldring); migrate -j 3 $P >/dev/null; ask 51000002; where_pid $P`, "^3\n$")
}

// TestUringWithUnlimitedStack: under that limit, the kernel maps everything far below the usual addresses.
func TestUringWithUnlimitedStack(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	c.Install("oldring.c")
	c.Expect(nil, harness.DialogPrelude+`ulimit -s unlimited; run setsid /srv/oldring 1
for n in 2 3 1 2 1 3 1 2 1; do ask >/dev/null; migrate $n $P >/dev/null; done
ask; awk '/stack/ {print $4}' /proc/$P/limits; end`, "^11\nunlimited\nstatus 0\n$")
}
