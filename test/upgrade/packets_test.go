package upgrade_test

import (
	"fmt"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestUpgradeMovedBulk: a migrated connection carries large packets if its owner or its host runs the last release.
func TestUpgradeMovedBulk(t *testing.T) {
	testkit.Long(t, "it builds the last release")
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	c.Install("echo.py", "bulk.py")
	c.Script(1, "ssi upgrade --node 2 "+releases(c, "rm B", 1)+"/A")
	rolesRun(c, "A", 2)
	c.Script(3, "setsid /usr/bin/python3 /srv/echo.py </dev/null >/tmp/echo 2>&1 & until [ -s /tmp/echo ]; do sleep 0.01; done")
	for owner, host := range map[int]int{1: 2, 2: 1} {
		script := harness.DialogPrelude + fmt.Sprintf("run /usr/bin/python3 /srv/bulk.py %s; ask; migrate %d $P >/dev/null; ask; end",
			lab.Addr(3), host)
		c.Expect(nil, fmt.Sprintf("onnode %d sh -e <<'E'\n%s\nE", owner, script), "^ok\nok\nstatus 0\n$")
	}
}
