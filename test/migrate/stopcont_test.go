package migrate_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestStopAndContinue: no SIGSTOP or SIGCONT is lost between a parent and a child on different nodes.
func TestStopAndContinue(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "stopcont.py")
	for _, migrant := range []string{"$P", "$(pgrep -P $P)"} {
		for _, call := range []string{"pidfd", "kill"} {
			c.Expect(nil, harness.DialogPrelude+"run /usr/bin/python3 /srv/stopcont.py; ask "+call+
				"; migrate 2 "+migrant+" >/dev/null; ask "+call+"; end", "^ok\nok\nstatus 0\n$")
		}
	}
}
