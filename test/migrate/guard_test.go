package migrate_test

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/testkit"
)

// TestGuardDuringPostCopy: a guard region also discards pages that have not arrived.
func TestGuardDuringPostCopy(t *testing.T) {
	t.Parallel()
	if _, _, e := unix.Syscall(unix.SYS_MADVISE, 0, 0, call.GuardInstall); e != 0 {
		t.Skip("skipped: guard regions need Linux 6.13")
	}
	c := startChurning(t)
	testkit.Must(t, c.Delay(c.Context(), 2, 3, 5*time.Millisecond))
	for _, install := range []string{
		"m.madvise(102)",
		"syscall(323, 0); m.madvise(102)", // with a userfaultfd of its own
		"syscall(440, os.pidfd_open(os.getpid()), (c_long * 2)(addressof(c_char.from_buffer(m)), len(m)), 1, 102, 0)",
	} {
		c.Expect(nil, `onnode -n 2 /usr/bin/python3 -Suc 'import mmap, os
from ctypes import *
syscall = CDLL(None).syscall
m = mmap.mmap(-1, 24 << 20, mmap.MAP_PRIVATE); m[::4096] = b"x" * 6144
assert syscall(0x5506, 3) == 0
`+install+`; m.madvise(103)
print(m[::4096].count(b"x"))'`, "^0\n$")
	}
}
