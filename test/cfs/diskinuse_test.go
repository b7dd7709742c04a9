package cfs_test

import (
	"testing"

	"ssi/cfs/cfsd"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// A program that has entered a disk's direct mount would miss the writes of other nodes. The disk must stay local
// until that program has left.
func TestDiskInUse(t *testing.T) {
	testkit.Rotate(t)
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
		pid := c.Script(2, `mount /dev/a /srv/a &
until set -- `+cfsd.Dir+`/*.disk; [ -e $1 ]; do :; done; cd /srv/a; sleep 600 >/dev/null 2>&1 & echo $!`)
		if c.Script(2, "stat -fc %T /proc/"+pid+"/cwd/") == "ext2/ext3" { // a stalled shell arrives on CFS
			expectLocal(c)
		}
		expectSharedAfter(c, "mount /dev/b /srv/a/b; kill "+pid)
	})
	// Many submounts lengthen the time between the arrival of CFS and the removal of the direct mount.
	const untilReplacing = `mount -r /dev/a /srv/a; mount -r /dev/b /srv/a/b
for d in /srv/a/many/*; do mount -t tmpfs many $d; done; mount -o remount,rw /srv/a &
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
	c.Subtest("with earlier bind mounts", func(c *harness.Cluster) {
		pid := c.Script(2, `mount /dev/a /run/a; echo old >/run/a/many/page; umount /run/a; touch /srv/page
mount -r /dev/a /srv/a; mount -m -B /srv/a/many /srv/dir; mount -B /srv/a/many/page /srv/page; mount -m -B /srv/a /srv/0
mount -t tmpfs inner /srv/dir/1; echo kept >/srv/dir/1/file; cd /srv/dir; sleep 600 >/dev/null 2>&1 & cd /
mount -o remount,rw /srv/a; mount -o remount,bind,rw /srv/dir; mount -o remount,bind,rw /srv/0; echo $!`)
		expectLocal(c)
		c.Script(2, "kill "+pid)
		c.WaitOutput(1, "cat /srv/a/many/page", "old")
		c.Script(1, "echo new >/srv/a/many/page")
		c.ExpectEqual("another node's write", c.Script(2, "cat /srv/dir/page /srv/page /srv/0/many/page | xargs"),
			"new new new")
		c.Script(2, "echo newer >/srv/dir/page")
		c.ExpectEqual("a write through a bind mount", c.Script(1, "cat /srv/a/many/page"), "newer")
		c.ExpectEqual("the submount and the read-only mount",
			c.Script(2, "echo $(cat /srv/dir/1/file; test -w /srv/page || echo ro)"), "kept ro")
		c.Script(2, "mount -m /dev/a /srv/again")
		c.WaitOutput(2, "stat -fc %T /srv/again", "fuseblk")
		expectSharedAfter(c, `umount /srv/dir/1 /srv/dir /srv/page /srv/0 /srv/again; rm /srv/a/many/page
mount /dev/b /srv/a/b`)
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

// A machine makes the bind mounts of fstab before CFS serves its root. A lab does not, so the test brings such a mount
// from the namespace of PID 1.
func TestBindMountOfRoot(t *testing.T) {
	c := harness.StartCFS(t, 2)
	c.Script(1, `mkdir /srv/www /srv/bound; echo old >/srv/www/page; sync /srv/www/page
python3 -c 'import ctypes, os
libc, open_tree, move_mount = ctypes.CDLL(None), 428, 429
init, users = (os.open(f"/proc/.local/{p}/ns/mnt", 0) for p in (1, "self"))
libc.setns(init, 0); tree = libc.syscall(open_tree, -1, b"/srv/www", 1)
libc.setns(users, 0); assert libc.syscall(move_mount, tree, b"", -1, b"/srv/bound", 4) == 0'`)
	c.WaitOutput(1, "stat -fc %T /srv/bound", "fuseblk")
	c.Script(2, "cat /srv/www/page")
	c.Script(1, "echo newer >/srv/bound/page")
	c.ExpectEqual("a write through the bind mount", c.Script(2, "cat /srv/www/page"), "newer")
}
