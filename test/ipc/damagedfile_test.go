package ipc_test

import (
	"regexp"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// `ssi status` names a file that has lost stores with a node, until the survivors have closed it. A program that
// waits for a futex in it gets SIGBUS.
func TestDamagedFileIsReported(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Install("shared.c")
	c.Script(1, "truncate -s 4096 /srv/table; /srv/shared /srv/table attach init 1")
	c.StartJob(1, "waiter", "/srv/shared /srv/table attach wait 0")
	c.WaitOutput(1, "cat /proc/$(localview pgrep -f ^/srv/shared)/wchan", "futex")
	c.StartJob(2, "reader", "exec 3</srv/table; touch /run/opened; until [ -e /run/close ]; do sleep 0.1; done")
	c.WaitOutput(2, "ls /run", "opened")
	c.StartJob(3, "writer", `python3 -c 'import mmap, os
m = mmap.mmap(os.open("/srv/table", os.O_RDWR), 0)
while True:
    m[4095] = 1; open("/run/stored", "w").close()'`)
	c.WaitOutput(3, "ls /run", "stored")
	testkit.Eventually(t, "node 3 is paused with the page", func() bool {
		testkit.Must(t, c.Pause(c.Context(), 3))
		if regexp.MustCompile(`(?m)^3\s+write\s`).MatchString(c.Script(1, "ssi cfs who /srv/table")) {
			return true
		}
		testkit.Must(t, c.Resume(c.Context(), 3))
		return false
	})
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitOutput(1, "cat /run/waiter", "status 135")
	c.WaitOutput(2, "head -c1 /srv/table 2>&1 || true", "Input/output error")
	c.WaitOutput(1, "ssi status || true", `"srv/table" (inode`)
	c.Script(2, "touch /run/close")
	c.WaitOutput(2, "cat /srv/table | wc -c", "4096")
}
