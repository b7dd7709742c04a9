package migrate_test

import (
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/test/harness"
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

	// An earlier ring would avoid the wait, so it must prevent post-copy, even before it is mapped.
	for ring, want := range map[string]string{"0": "1", "1": "0"} {
		c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -Suc 'import ctypes, sys
if int(sys.argv[1]): assert ctypes.CDLL(None).syscall(425, 1, ctypes.create_string_buffer(120)) >= 0
ballast = b"x" * 20000000
print(input()); sys.stdin.read()' `+ring+`; ask a; migrate --json --memory post 2 $P | grep -c bytes_later; end`,
			"^a\n"+want+"\nstatus 0\n$")
	}
}
