package migrate_test

import (
	"fmt"
	"testing"

	"ssi/test/harness"
)

// TestLookupDuringMigration: a request for a PID finds the process while it leaves home, moves on and returns.
func TestLookupDuringMigration(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 4)
	// Node 1 is the home node, and node 4 takes no part in the migrations.
	for name, probe := range map[string]struct{ nodes, command string }{
		"where_pid":  {"1 3 4", "where_pid $P"},
		"ssi kill":   {"1 3 4", "ssi kill -0 $P"},
		"kill":       {"4", "kill -0 $P"},
		"ioprio_get": {"1 4", "ionice -p $P"},
	} {
		c.Subtest(name, func(c *harness.Cluster) {
			c.Expect(nil, harness.DialogPrelude+fmt.Sprintf(`sleep 600 & P=$!; asleep $P; export P D=$(mktemp -dp /srv)
for n in %s; do
	onnode $n sh -c 'until [ -e $D/moved ]; do %s >/dev/null || exit; : >$D/probing$0; done' $n & probes="$probes $!"
	until [ -e $D/probing$n ]; do sleep 0.01; done
done
for round in $(seq %d); do for n in 2 3 1 3 2 1; do migrate $n $P >/dev/null; done; done
: >$D/moved; for probe in $probes; do wait $probe || echo failed; done; kill $P`,
				probe.nodes, probe.command, harness.Rounds(3, 30)), "^$")
		})
	}
}
