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
	images := map[string]string{"a": harness.EmptyDisk(t).Path, "b": harness.EmptyDisk(t).Path}
	for name, image := range images {
		c.Script(2, "mknod /dev/"+name+" b "+harness.LoopDevice(t, image))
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
	// Many submounts lengthen the time between the arrival of CFS and the removal of the direct mount.
	const untilReplacing = `mount -r /dev/a /srv/a; mount -r /dev/b /srv/a/b
for d in /srv/a/many/*; do mount -t tmpfs many $d; done; mount -o remount,rw /srv/a
until grep -q ' /srv/a fuse' /proc/self/mounts; do :; done
`
	const removeMany = "umount /srv/a/many/*; mount -o remount,rw /srv/a/b; "
	c.Subtest("entered while it is replaced", func(c *harness.Cluster) {
		pid := c.Script(2, untilReplacing+"cd /srv/a; sleep 600 >/dev/null 2>&1 & echo $!")
		if c.Script(2, "stat -fc %T /proc/"+pid+"/cwd/") == "ext2/ext3" {
			expectLocal(c)
		}
		c.ExpectEqual("a file in a submount", c.Script(2, "cat /srv/a/b/file"), "inner")
		c.ExpectEqual("its relative path", c.Script(2, "cat /proc/"+pid+"/cwd/b/file"), "inner")
		expectSharedAfter(c, removeMany+"kill "+pid)
	})
	c.Subtest("node daemon killed while it is replaced", func(c *harness.Cluster) {
		c.Script(2, `daemon=$(pgrep -P 1 -xf 'ssi node'); (`+untilReplacing+
			`while grep -q ' /srv/a ext4' /proc/self/mounts && [ $(grep -c ^many /proc/self/mounts) = 200 ]; do :; done
kill -9 $daemon; cat /srv/a/b/file) >/run/seen 2>&1 &`)
		c.WaitOutput(2, "cat /run/seen", "inner")
		c.WaitOutput(1, "ls /srv/a", "many")
		c.ExpectEqual("the number of submounts", c.Script(2, "grep -c ^many /proc/self/mounts"), "200")
		expectSharedAfter(c, removeMany)
	})
	// A descriptor in a socket belongs to no process.
	const hiddenUser = `mount -r /dev/a /srv/a; mount -r /dev/b /srv/a/b
python3 -c 'import os, signal, socket
a, b = socket.socketpair(); fd = os.open("/srv/a/sleep", 0); socket.send_fds(a, [b"x"], [fd]); os.close(fd)
if pid := os.fork(): print(pid)
else: os.closerange(0, 3); signal.pause()'
mount -o remount,rw /srv/a; mount -o remount,rw /srv/a/b`
	c.Subtest("unmounted after a failed attempt", func(c *harness.Cluster) {
		pid := c.Script(2, hiddenUser)
		expectLocal(c)
		c.Script(2, "umount /srv/a/b; kill "+pid+"; until umount /srv/a; do :; done")
		harness.ExpectUnmounted(c.T, images["a"])
	})
	c.Subtest("with a user that /proc does not show", func(c *harness.Cluster) {
		pid := c.Script(2, hiddenUser)
		expectLocal(c)
		c.ExpectEqual("a file in a submount", c.Script(2, "cat /srv/a/b/file"), "inner")
		c.Script(2, "chmod 751 /srv/a; touch /srv/a/late; kill "+pid)
		c.WaitOutput(2, "stat -fc %T /srv/a", "fuseblk")
		c.ExpectEqual("changes between two attempts", c.Script(2, "echo $(stat -c %a /srv/a) /srv/a/la*"),
			"751 /srv/a/late")
		expectSharedAfter(c, "true")
	})
	c.Subtest("above a shared disk", func(c *harness.Cluster) {
		c.Script(2, "mount -r /dev/a /srv/a; mount /dev/b /srv/a/b")
		c.WaitOutput(1, "cat /srv/a/b/file", "inner")
		c.Script(2, "mount -o remount,rw /srv/a")
		c.WaitMatch(2, "ssi status; stat -fc type:%T /srv/a", "unmount /srv/a/b|type:fuse")
		c.ExpectEqual("the type of the outer disk", c.Script(2, "stat -fc %T /srv/a"), "ext2/ext3")
		c.ExpectEqual("a file on the inner disk", c.Script(1, "cat /srv/a/b/file"), "inner")
		// Until the inner disk is released, the outer one would hide it on node 1.
		c.ExpectEqual("the outer disk before the release", c.Script(2, `umount /srv/a/b &
while outer=$(grep ' /srv/a fuse' /proc/self/mounts || :); ssi mounts | grep -q /srv/a/b; do printf %s "$outer"; done
wait $!`), "")
		expectSharedAfter(c, "mount /dev/b /srv/a/b")
	})
	c.Subtest("with an earlier bind mount", func(c *harness.Cluster) {
		c.Script(2, "mount -r /dev/a /srv/a; mount --mkdir --bind /srv/a/many /srv/bound; mount -o remount,rw /srv/a")
		c.WaitOutput(1, "ls /srv/a", "many")
		c.WaitOutput(1, "ssi status || :", "/srv/bound: this mount reaches the files of /srv/a without CFS")
		c.Script(2, "umount /srv/bound; mount --bind /srv/a/many /srv/bound")
		c.WaitOutput(2, "ssi status | grep -q /srv/bound || echo repaired", "repaired")
		expectSharedAfter(c, "umount /srv/bound; mount /dev/b /srv/a/b")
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
