package cfs_test

import (
	"testing"

	"ssi/test/harness"
)

// A node must not take an fstab that it cannot read for an empty one.
func TestUnreadableFstab(t *testing.T) {
	c := harness.StartCFS(t, 1)
	c.Script(1, "rm -f /etc/fstab; mkdir /etc/fstab")
	c.KillNodeDaemon(1)
	c.WaitMatch(1, "ssi status; true", "cannot read /etc/fstab")
	c.Script(1, "rmdir /etc/fstab")
	c.WaitMatch(1, "ssi status; true", "Nothing is wrong")
}
