package cfs_test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// When mount returns, every node has the disk. Otherwise their files would go into the directory under it.
func TestMountWaitsForAllNodes(t *testing.T) {
	testkit.Rotate(t)
	c := harness.StartCFS(t, 3, harness.WithProfile("lan"))
	c.Script(2, "mkdir /srv/a; mknod /dev/a b "+harness.LoopDevice(t, harness.EmptyDisk(t).Path))
	c.Script(1, "onall mknod /dev/b b "+harness.LoopDevice(t, harness.EmptyDisk(t).Path))
	const write = "onnode 1 touch /srv/a/1; onnode 3 touch /srv/a/3"
	const writeInPython = `os.system("` + write + `")`
	// fsopen, fsconfig, fsmount and move_mount, as in util-linux 2.39, which keeps the mount open after these calls.
	const newCalls = `python3 -c 'import ctypes
libc = ctypes.CDLL(None); libc.prctl(15, b"mount"); call = libc.syscall; fs = call(430, b"ext4", 0)
call(431, fs, 1, b"source", b"/dev/a", 0); call(431, fs, 6, None, None, 0); tree = call(432, fs, 0, 0)
assert call(429, tree, b"", -1, b"/srv/a", 4) == 0; libc.close(tree); libc.close(fs)'; `
	for name, script := range map[string]string{
		"mount":       "mount /dev/a /srv/a; (cd /srv/a; " + write + ")",
		"from node 1": "onnode 1 onnode 2 mount /dev/a /srv/a; " + write,
		"remount":     "mount -r /dev/a /srv/a; mount -o remount,rw /srv/a; " + write,
		"new calls":   newCalls + write,
		"helper": `printf '#!/bin/sh\nexec mount -t ext4 $1 $2\n' >/sbin/mount.own; chmod +x /sbin/mount.own
mount -t own /dev/a /srv/a; ` + write,
		"system call": `python3 -c 'import ctypes, os
assert ctypes.CDLL(None).mount(b"/dev/a", b"/srv/a", b"ext4", 0, None) == 0; ` + writeInPython + `'`,
	} {
		c.Subtest(name, func(c *harness.Cluster) {
			got := c.Script(2, script+"; echo /srv/a/[13]; rm -f /srv/a/[13]; umount /srv/a")
			c.ExpectEqual("the files on the disk", got, "/srv/a/1 /srv/a/3")
		})
	}
	c.Subtest("failure", func(c *harness.Cluster) {
		c.ExpectEqual("the status", c.Script(2, "mount -o nonsense /dev/a /srv/a 2>/dev/null || echo $?"), "32")
	})
	// mount(8) records the option after its system call. The lock delays that, while another mount forces a pass.
	c.Subtest("local", func(c *harness.Cluster) {
		c.ExpectEqual("the type", c.Script(2, `mkdir -p /run/mount; exec 8>/run/mount/utab.lock; flock 8
mount -o x-ssi.local /dev/a /srv/a 8>&- & until grep -q /srv/a /proc/self/mounts; do :; done
timeout 1 mount -n -m /dev/b /srv/b 8>&- || :; flock -u 8; wait $!
stat -fc %T /srv/a; umount /srv/a; umount /srv/b || :`), "ext2/ext3")
	})
	const tried = `try() { "$@" 2>&1 && echo exit 0 || echo exit $?; }; `
	c.Subtest("over a shared disk", func(c *harness.Cluster) {
		for _, node := range []string{"2", "3"} {
			c.Expect(nil, tried+"onnode 2 mount /dev/a /srv/a; try onnode "+node+" mount /dev/b /srv/a; onnode "+node+
				" umount /srv/a; onnode 2 umount /srv/a", "^ssi: /srv/a: .*node 2 already shares.*\nexit 2\n$")
		}
	})
	c.Subtest("two disks at once", func(c *harness.Cluster) {
		c.Expect(nil, tried+`(try onnode 2 mount /dev/a /srv/a >/run/2 & try onnode 3 mount /dev/b /srv/a >/run/3; wait)
cd /run; sort 2 3; for n in $(grep -l ssi: 2 3) $(grep -L ssi: 2 3); do onnode $n umount /srv/a; done`,
			"^exit 0\nexit 2\nssi: /srv/a: .*already shares.*\n$")
	})
	c.Subtest("read-only", func(c *harness.Cluster) {
		c.Script(2, "test -x /sbin/mount.fuse") // it must not get the remount
		c.Expect(nil, tried+"onnode 2 mount /dev/a /srv/a; try onnode 2 mount -o remount,ro /srv/a; onnode 2 umount /srv/a",
			"^ssi: /srv/a: only this node.*\nexit 0\n$")
	})
	// Node 3 cannot mount below a file system that never answers.
	c.Script(3, `mkdir -p /srv/hung/a; exec 8<>/dev/fuse; sleep 600 >/dev/null 2>&1 &
mount -i -t fuse -o fd=8,rootmode=40000,user_id=0,group_id=0 hung /srv/hung`)
	for name, end := range map[string]struct{ script, status string }{
		"terminated":         {"kill $!", "143"},
		"killed":             {"kill -9 $!", "137"},
		"node daemon killed": {"kill -9 $daemon", "2"},
	} {
		c.Subtest(name, func(c *harness.Cluster) {
			c.StartJob(2, "job", `daemon=$(pgrep -P 1 -xf 'ssi node'); mount /dev/a /srv/hung/a &
until ssi mounts | grep -q /srv/hung/a; do :; done; `+end.script+`; wait $! 2>/dev/null || echo $?`)
			c.ExpectEqual("the status", c.WaitJob(2, "job"), end.status)
			c.Script(2, "umount /srv/hung/a")
		})
	}
}

// A command on a node that has just been turned on runs in the shared root.
func TestLabExecWaitsForRoot(t *testing.T) {
	c := harness.StartCFS(t, 3)
	testkit.Must(t, c.Crash(t.Context(), 3))
	testkit.Must(t, c.StartNode(t.Context(), 3))
	got := harness.HostScript(t, "/", harness.Binary()+" lab --name "+c.Name+" exec 3 stat -fc %T / 2>&1")
	c.ExpectEqual("the type of the root", strings.TrimSpace(got), "fuseblk")
}
