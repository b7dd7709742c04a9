package test

import "testing"

// TestCFSDiskSwapped: a disk is served that was mounted in the place of another before the nodes had let go of that.
func TestCFSDiskSwapped(t *testing.T) {
	askedForCFS(t)
	image := emptyDisk(t).Path
	former, next := loopDevice(t, image), loopDevice(t, emptyDisk(t).Path)
	c := startCFS(t, 3)
	c.plug(former, 2)
	c.mountShared("rw")
	c.plug(next, 2)
	c.user(2, "umount /srv/d; mount /dev/disk2 /srv/d; echo next >/srv/d/file")
	checkImage(t, image)
	c.userSees(1, "cat /srv/d/file", "next")
}
