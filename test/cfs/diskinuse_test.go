package cfs_test

import (
	"testing"

	"ssi/cfs/cfsd"
	"ssi/test/harness"
)

// A program that has entered a disk's direct mount would miss the writes of other nodes. The disk must stay local
// until that program has left.
func TestDiskInUse(t *testing.T) {
	c := harness.StartCFS(t, 2, harness.WithProfile("lan"))
	for _, name := range []string{"a", "b"} {
		c.Script(2, "mknod /dev/"+name+" b "+harness.LoopDevice(t, harness.EmptyDisk(t).Path))
	}
	// The disks are prepared at /run/a, which is never shared.
	c.Script(2, `mkdir /srv/a /run/a; mount /dev/a /run/a; mkdir /run/a/b; mount /dev/b /run/a/b
mkdir -p $(seq -f /run/a/many/%g 200); cp /bin/sleep /run/a; echo inner >/run/a/b/file; umount -R /run/a`)
	expectLocal := func(c *harness.Cluster) {
		c.WaitMatch(2, "ssi status; ssi mounts | sed 's/^/shared:/'", "local programs use it|shared:.*/srv/a")
		c.ExpectEqual("the type of a disk in use", c.Script(2, "stat -fc %T /srv/a"), "ext2/ext3")
	}
	expectSharedAfter := func(c *harness.Cluster, script string) {
		c.Script(2, script)
		c.WaitOutput(1, "cat /srv/a/b/file", "inner")
		c.Script(2, "umount /srv/a/b /srv/a")
		for _, n := range harness.FirstNodes(2) {
			c.WaitOutput(n, "echo $(wc -l </proc/cluster/cfs) lines", "2 lines")
		}
		c.WaitOutput(2, "{ ssi status; ssi mounts; } | grep -q /srv/a || echo withdrawn", "withdrawn")
	}

	c.Subtest("entered while the server starts", func(c *harness.Cluster) {
		pid := c.Script(2, `mount /dev/a /srv/a
until set -- `+cfsd.Dir+`/*.disk; [ -e $1 ]; do :; done; cd /srv/a; sleep 600 >/dev/null 2>&1 & echo $!`)
		if c.Script(2, "stat -fc %T /proc/"+pid+"/cwd/") == "ext2/ext3" { // a stalled shell arrives on CFS
			expectLocal(c)
		}
		expectSharedAfter(c, "mount /dev/b /srv/a/b; kill "+pid)
	})
	c.Subtest("entered while the submounts are attached", func(c *harness.Cluster) {
		// Many submounts lengthen the time between the last check and the removal of the direct mount.
		pid := c.Script(2, `mount -r /dev/a /srv/a; mount -r /dev/b /srv/a/b
for d in /srv/a/many/*; do mount -t tmpfs many $d; done; mount -o remount,rw /srv/a
until grep -q ' /srv/a fuse' /proc/self/mounts; do :; done; cd /srv/a; sleep 600 >/dev/null 2>&1 & echo $!`)
		if c.Script(2, "stat -fc %T /proc/"+pid+"/cwd/") == "ext2/ext3" {
			expectLocal(c)
			c.ExpectEqual("a file in a submount", c.Script(2, "cat /srv/a/b/file"), "inner")
		} else {
			t.Log("the shell was late and arrived on CFS")
		}
		expectSharedAfter(c, "umount /srv/a/many/*; mount -o remount,rw /srv/a/b; kill "+pid)
	})
	c.Subtest("in a detached mount", func(c *harness.Cluster) {
		pid := c.Script(2, `mount /dev/a /run/a; cd /run/a; sleep 600 >/dev/null 2>&1 & cd /; umount -l /run/a
mount /dev/a /srv/a; echo $!`)
		expectLocal(c)
		expectSharedAfter(c, "mount /dev/b /srv/a/b; kill "+pid)
	})
	for name, use := range map[string]string{
		"directory":  "cd /srv/a; exec sleep 600",
		"descriptor": "exec sleep 600 </srv/a/sleep",
		"mapping":    "exec /srv/a/sleep 600",
		"inner disk": "exec sleep 600 </srv/a/b/file",
	} {
		c.Subtest("with a submount/"+name, func(c *harness.Cluster) {
			// Read-only disks stay local, so the program is certain to come first.
			pid := c.Script(2, `mount -r /dev/a /srv/a; mount -r /dev/b /srv/a/b
(`+use+`) >/dev/null 2>&1 & until grep -qx sleep /proc/$!/comm; do :; done
mount -o remount,rw /srv/a; mount -o remount,rw /srv/a/b; echo $!`)
			expectLocal(c)
			expectSharedAfter(c, "kill "+pid)
		})
	}
}
