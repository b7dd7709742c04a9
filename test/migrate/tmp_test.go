package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// TestTmpOfEarlierCluster: a drain does not separate a job from its temporary files, and mkglobalfile shares /tmp from
// each node's next boot.
func TestTmpOfEarlierCluster(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3, harness.LocalTmp)
	const job = `cd /srv; mkfifo /run/ready; rm -f go result
setsid -f sh -c 'echo first >/tmp/kept; echo >/run/ready; until test -e go; do sleep 0.1; done
cat /tmp/kept >result' </dev/null >/dev/null 2>&1; cat /run/ready; rm /run/ready`
	finish := func() {
		c.Script(1, "touch /srv/go")
		c.WaitOutput(1, "cat /srv/result", "first")
	}
	c.Script(2, job)
	c.ExpectStatus(nil, "ssi drain 2 2>&1", 1, `it may need the node-local file "/tmp/kept"`, "^$")
	finish()

	c.Expect(nil, "ssi undrain 2; mkglobalfile /tmp", "next boot")
	c.Reboot(2)
	c.Script(2, job)
	c.ExpectStatus(nil, "ssi drain -n 2 2>&1", 1, "does not have the shared /tmp", "^$")
	c.Reboot(3)
	c.Expect(nil, "onnode 2 flock /tmp/lock onnode 3 lslocks -no PATH", "(?m)^/tmp/lock *$")
	c.Expect(nil, "ssi drain 2; test ! -e /tmp/kept", "from node 2 to node 3")
	finish()
}
