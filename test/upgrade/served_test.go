package upgrade_test

import (
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// servedWriter appends numbers to one file, writes them to another at a shared offset, and syncs both.
const servedWriter = `import os
log = os.open("/tmp/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
print(input(), flush=True), input()
n = 0
while not os.path.exists("/run/enough"):
    n += 1
    for fd in log, 5: os.write(fd, b"%d\n" % n), os.fsync(fd)
    open("/run/progress", "w").close()
print(n)`

// TestUpgradeWithServedFiles: rexecd is replaced while a migrated process writes to files that it serves, and each
// write takes effect once.
func TestUpgradeWithServedFiles(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3, roomy)
	dir := releases(c, "rm A", 1)
	c.StartJob(2, "writer", harness.DialogPrelude+`exec 5>/tmp/shared; run /usr/bin/python3 -Sc '`+servedWriter+`'
ask ready >/dev/null; migrate 3 $P >/dev/null; n=$(ask go); wait $P
seq $n | cmp - /tmp/log; seq $n | cmp - /tmp/shared; echo same`)
	awaitProgress := func() {
		c.Must(3, "rm", "-f", "/run/progress")
		c.WaitMatch(3, "ls /run", "progress")
	}
	awaitProgress()
	c.Script(1, "for n in 2 3; do ssi upgrade --node $n "+dir+"/B; done")
	rolesRun(c, "B", 2, 3)
	for i := range harness.Rounds(4, 60) {
		awaitProgress()
		retireDaemon(c, id.Node(2+i%2), "rexecd")
	}
	c.Must(3, "touch", "/run/enough")
	c.ExpectEqual("the files", c.WaitJob(2, "writer"), "same")
}

// retireDaemon performs the last step of an upgrade, which is quicker to repeat, and waits until the daemon has exited.
func retireDaemon(c *harness.Cluster, n id.Node, daemon string) {
	c.T.Helper()
	old := strings.TrimSpace(c.Must(n, "pgrep", "-o", "-P", "1", "-xf", "ssi "+daemon))
	c.Must(n, "kill", "-USR2", old)
	testkit.Eventually(c.T, daemon+" has exited", func() bool {
		_, status := c.Try(n, "kill", "-0", old)
		return status != 0
	})
}
