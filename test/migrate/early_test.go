package migrate_test

import (
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// forker always has a different child. For each line, it waits for one more and prints its node.
const forker = `/usr/bin/python3 -Suc '
import ctypes, os, select, sys, time
def child():
    pid = os.fork()
    if pid == 0: os.close(0); time.sleep(0.01); os._exit(7)
    assert os.waitpid(pid, 0) == (pid, 7 << 8)
while True:
    while not select.select([0], [], [], 0)[0]: child()
    if not os.read(0, 99): break
    child(); print(ctypes.CDLL(None).syscall(0x5501))
'`

// TestEarlyTask: the task that the target creates before the freeze does not affect the outcome.
func TestEarlyTask(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	testkit.Must(t, c.Delay(c.Context(), 1, 2, 20*time.Millisecond))
	c.Subtest("children change", func(c *harness.Cluster) {
		c.Expect(nil, harness.DialogPrelude+`run `+forker+`; ask; migrate --memory full 2 $P >/dev/null; ask; end`,
			"^1\n2\nstatus 0\n$")
	})
	c.Subtest("refused", func(c *harness.Cluster) {
		c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -Suc '
import ctypes, socket, sys
s = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
for line in sys.stdin: print(ctypes.CDLL(None).syscall(0x5501)); line == "close\n" and s.close()'
ask; migrate 2 $P 2>/dev/null || echo refused; ask close; ask; migrate 2 $P >/dev/null; ask; end`,
			"^1\nrefused\n1\n1\n2\nstatus 0\n$")
	})
}
