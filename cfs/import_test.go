package cfs

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestExplainMountError(t *testing.T) {
	for err, says := range map[unix.Errno]string{
		unix.ENOENT: "the server has no such directory", unix.EACCES: "export the root to this node with no_root_squash",
		unix.ETIMEDOUT: "the server does not answer", unix.EINVAL: "mount: invalid argument",
	} {
		if got := explainMountError(err); !strings.Contains(got.Error(), says) || strings.Contains(got.Error(), "\n") {
			t.Errorf("%v: %v", err, got)
		}
	}
}
