package cfstest_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/cfs/cfstest"
)

// TestTrim: fstrim(8) on a client discards the free blocks of the server's whole disk, which takes several requests.
func TestTrim(t *testing.T) {
	t.Parallel()
	for _, fs := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(fs, func(t *testing.T) {
			c := cfstest.Start(t, cfstest.Options{Nodes: 1, FS: fs, Size: 9 << 30})
			run := func(script string) string {
				out, _ := c.Command(c.Dir(1), script).CombinedOutput() // the output has the errors
				return strings.TrimSpace(string(out))
			}
			out := run(`echo kept >file; sync file; fstrim -v . | sed 's/.*(//'`)
			var trimmed int64
			if _, err := fmt.Sscanf(out, "%d bytes) trimmed", &trimmed); err != nil || trimmed < 8<<30 {
				t.Errorf("fstrim of 9 GiB: %s", out)
			}
			if out := run("cat file"); out != "kept" {
				t.Errorf("the file has %q", out)
			}
			if out := run("setpriv --reuid 1000 fstrim ."); !strings.Contains(out, "not permitted") {
				t.Errorf("fstrim by a user: %s", out)
			}
		})
	}
}
