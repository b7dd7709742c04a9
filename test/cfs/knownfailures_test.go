package cfs_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestKnownFailures reproduces differences from one Linux machine that docs/guarantees.md lists. Each script looks
// from node $N at something that node 1 did. Node 1 itself must get the right result.
func TestKnownFailures(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	for _, k := range []struct{ fault, script, want string }{
		{"flock on a directory does not exclude other nodes",
			`mkdir -p /srv/dir; flock -o /srv/dir onnode $N sh -c 'flock -n /srv/dir true; echo $?'`, "1"},
	} {
		c.ExpectEqual(k.script, c.Script(1, "N=1; "+k.script), k.want)
		testkit.ExpectFailure(t, k.fault, c.Script(1, "N=2; "+k.script) != k.want)
	}
}
