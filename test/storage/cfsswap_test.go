package storage_test

import (
	"testing"

	"ssi/test/harness"
)

// TestCFSDiskSwapped: a disk is served even if it replaced another disk that the nodes had not yet released.
func TestCFSDiskSwapped(t *testing.T) {
	image := harness.EmptyDisk(t).Path
	former, next := harness.LoopDevice(t, image), harness.LoopDevice(t, harness.EmptyDisk(t).Path)
	c := harness.StartCFS(t, 3)
	c.AttachDisk(former, 2)
	c.MountShared("rw")
	c.AttachDisk(next, 2)
	c.Script(2, "umount /srv/d; mount /dev/disk2 /srv/d; echo next >/srv/d/file")
	checkImage(t, image)
	c.WaitOutput(1, "cat /srv/d/file", "next")
}
