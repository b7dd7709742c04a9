package process_test

import (
	"testing"

	"ssi/test/harness"
)

// The kernel holds the lock of /proc while it looks up a name that is not cached. A process from another node must
// find /proc/self in that case too. A remount drops the cached names, as memory pressure does.
func TestUncachedProcSelf(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("lan"))
	for _, pid := range []string{
		`open("/proc/self/stat").read().split()[0]`,
		`open("/proc/thread-self/stat").read().split()[0]`,
		`os.readlink("/proc/self")`,
	} {
		c.Expect(nil, `onnode 2 /usr/bin/python3 -Sc 'import ctypes, os
MS_REMOUNT = 32
print(ctypes.CDLL(None).mount(None, b"/proc", None, MS_REMOUNT, None), int(`+pid+`) == os.getpid())'`, "^0 True\n$")
	}
}
