package upgrade_test

import (
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestUpgradeOldFilter: a process with the seccomp filter of the last release, which does not intercept
// MADV_WIPEONFORK, has all its pages when it resumes. So has a process that migrates to a node of that release.
func TestUpgradeOldFilter(t *testing.T) {
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	dir := releases(c, "rm B", 1)
	const wipe = `/usr/bin/python3 -Suc 'import ctypes, mmap, os, sys
for node in map(int, sys.argv[1:]):
    m = mmap.mmap(-1, 24 << 20, mmap.MAP_PRIVATE); m[::4096] = b"x" * 6144
    assert ctypes.CDLL(None).syscall(0x5506, node) == 0
    m.madvise(18)
    if not os.fork(): os._exit(b"x" in m[::4096])
    print(os.wait()[1], m[::4096].count(b"x"))' `
	c.StartJob(1, "old", "until [ -e /run/go ]; do sleep 0.1; done; "+wipe+"2 1")
	c.Script(1, "ssi upgrade --node 3 "+dir+"/A")
	rolesRun(c, "A", 3)
	testkit.Must(t, c.Delay(c.Context(), 3, 2, 5*time.Millisecond))
	c.ExpectEqual("on an old node", c.Script(3, wipe+"2"), "0 6144")
	c.Script(3, "for d in /srv /dev/shm /tmp; do flock $d/lock onnode 2 true || exit; done")
	c.Script(1, "ssi upgrade "+dir+"/A")
	rolesRun(c, "A", 1, 2, 3)
	testkit.Must(t, c.Delay(c.Context(), 1, 2, 5*time.Millisecond))
	c.Must(1, "touch", "/run/go")
	c.ExpectEqual("the child's status and the parent's pages", c.WaitJob(1, "old"), "0 6144\n0 6144")
}
