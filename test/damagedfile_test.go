package test

import (
	"testing"

	"ssi/internal/testkit"
)

// `ssi status` names a file that has lost stores with a node, until the survivors have closed it.
func TestDamagedFileIsReported(t *testing.T) {
	t.Parallel()
	c := startCFS(t, 3)
	c.user(1, "truncate -s 32M /srv/table") // too large to be written back while it is idle
	c.behind(2, "reader", "exec 3</srv/table; touch /run/opened; until [ -e /run/close ]; do sleep 0.1; done")
	c.userSees(2, "ls /run", "opened")
	c.behind(3, "writer", `python3 -c 'import mmap, os, signal
m = mmap.mmap(os.open("/srv/table", os.O_RDWR), 0)
while True:
    m[::4096] = b"x" * 8192; open("/run/stored", "w").close(); signal.sigtimedwait([], 0.2)'`)
	c.userSees(3, "ls /run", "stored")
	testkit.Must(t, c.Crash(c.ctx(), 3))
	c.userSees(2, "head -c1 /srv/table 2>&1 || true", "Input/output error")
	c.userSees(1, "ssi status || true", `"srv/table" (inode`)
	c.user(2, "touch /run/close")
	c.userSees(2, "cat /srv/table | wc -c", "33554432")
}
