package upgrade_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestUpgradeForkedMemory: processes that share pages since fork migrate to and from the last release, as copies.
func TestUpgradeForkedMemory(t *testing.T) {
	testkit.Long(t, "it builds the last release")
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	c.Install("workers.c")
	c.Script(1, "ssi upgrade --node 2 "+releases(c, "rm B", 1)+"/A")
	rolesRun(c, "A", 2)
	c.Expect(nil, "onnode 2 sh -e <<'E'\n"+harness.DialogPrelude+`run /srv/workers; ask; W=$(pgrep -P $P)
for node in 3 2; do migrate -t $node $P $W >/dev/null; ask write; done; end`+"\nE", `^(ok \d+\n){3}status 0\n$`)
}
