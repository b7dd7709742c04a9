package storage_test

import (
	"fmt"
	"testing"

	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMachinesMirrorHungDisk: programs on both servers continue and lose nothing while either disk of a mirror hangs.
// Each leg is a loop device. Its requests hang while the file system of its image is frozen, and then succeed.
func TestMachinesMirrorHungDisk(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	site := harness.Site{Count: 2, Voters: 1, Unencrypted: true,
		Files: map[string]string{"usr/local/bin/count": syncedCounting}}
	m := harness.StartSite(t, withMirror(t, site, "1, 2", "/dev/leg"))
	m.InitClusterInCFS()
	m.DirectNode(2).Start()
	m.WaitOutput(m.First, "ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	inImages := func(n int, script string) { // a private mount, which ssi does not share
		t.Helper()
		onNode(m, n, `unshare -m sh -ec "mount -t ext4 /dev/images /mnt; `+script+`"`)
	}
	for n := 1; n <= 2; n++ {
		onNode(m, n, "modprobe loop; cd /dev; mkfs.ext4 -q outer 32M; ln -s $(losetup -f --show outer) images")
		inImages(n, `truncate -s 16M /mnt/leg; ln -s \$(losetup -f --show /mnt/leg) /dev/leg`)
	}
	formatMirror(m, 1)
	mirrorIs(m, 1, "in sync")
	m.WaitOutput(m.First, "ssi onnode 2 findmnt -no FSTYPE /srv/d", "fuse.cfs")
	behind(m, 1, "counted", "count 1")
	behind(m, 2, "counted", "count 2")
	progress := func(when string) {
		t.Helper()
		grows(m, 1, "/run/1.synced")
		grows(m, 2, "/run/2.synced")
		t.Log("the programs continue", when)
	}
	progress("before the first hang")

	for _, role := range []string{"primary", "secondary"} {
		inImages(1, "fsfreeze -f /mnt")
		m.WaitOutput(m.First, "ssi status", "the disk does not respond")
		mirrorIs(m, 2, "the disk of node 1 cannot be used")
		progress("while the disk of the " + role + " hangs")
		t.Log(m.Must(m.First, "ssi status || :"))
		inImages(1, "fsfreeze -u /mnt")
		mirrorIs(m, 2, "in sync")
		waitHealthy(m)
	}

	m.ExpectLine(m.First, "ssi cfs move /srv/d 1", "Node 1 serves /srv/d.")
	progress("on the disk that hung")
	for n := 1; n <= 2; n++ {
		onNode(m, n, "touch /run/enough")
		m.WaitOutput(m.First, fmt.Sprintf("ssi onnode %d cat /run/counted", n), "status 0")
		onNode(m, n, fmt.Sprintf("ssi onnode %d cat /srv/d/%d | cmp - /run/%[2]d.synced", 3-n, n))
	}
	m.Must(m.First, "umount /srv/d")
	const sum = "dd if=/dev/leg iflag=direct bs=1M count=15 status=none | cksum"
	m.WaitOutput(m.First, `[ "$(`+sum+`)" = "$(ssi onnode 2 `+sum+`)" ] && echo same`, "same")
}
