package migrate_test

import (
	"testing"
	"time"

	"ssi/internal/testkit"
)

// TestAdviceDuringPostCopy: MADV_WIPEONFORK covers the pages that have not arrived, however it is given.
func TestAdviceDuringPostCopy(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startChurning(t)
	c.Install("advise.c")
	testkit.Must(t, c.Delay(c.Context(), 2, 3, 10*time.Millisecond))
	for _, way := range []string{"ring", "foreign-ring", "pidfd", "userfaultfd"} {
		switch got := c.RunLogin(1, "", "onnode", "-n", "2", "/srv/advise", way, "3"); got.Stdout {
		case "0\n6144\n":
		case "unsupported\n":
			t.Logf("%s: not supported by this kernel", way)
		default:
			t.Errorf("%s: pages with data in the child and in the parent: %+v", way, got)
		}
	}

	// An earlier ring would avoid the wait, so it must prevent the migration, even before it is mapped.
	c.Expect(nil, `/usr/bin/python3 -Sc 'import ctypes
call = ctypes.CDLL(None).syscall
print(call(425, 1, ctypes.create_string_buffer(120)) < 0 or call(0x5506, 2) < 0)'`, "^True\n$")
}
