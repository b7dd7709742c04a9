package migrate_test

import (
	"testing"

	"ssi/internal/keeper"
	"ssi/test/harness"
)

// TestSlowHomeShutdown checks that a migrated process runs on if the shutdown of its home node takes so long that the
// caller reconnects. The test stops after the shutdown's SIGTERM. The process then needs longer than the two seconds
// after which rexecd kills an abandoned command.
func TestSlowHomeShutdown(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Script(2, harness.DialogPrelude+`
run /usr/bin/python3 -Sc 'import sys, time
print(input(), flush=True)
sys.stdin.read()
time.sleep(5)
open("/srv/result", "w").write("survived")' 2>/dev/null
ask ready; migrate 1 $P
touch `+keeper.EndMark+`; localview /bin/kill -TERM $P; wait $P || rm `+keeper.EndMark)
	c.WaitMatch(1, "cat /srv/result", "^survived$")
}
