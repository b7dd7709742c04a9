package cfs_test

import (
	"strings"
	"testing"

	"ssi/test/harness"
)

// TestListedLocks checks that /proc/locks and lslocks show the locks and waiters of all nodes.
func TestListedLocks(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Subtest("CFS", func(c *harness.Cluster) { listedLocks(c, "/srv", "cfs") })
	c.Subtest("shm", func(c *harness.Cluster) { listedLocks(c, "/dev/shm", "iod") })
}

// listedLocks has node 2 hold locks in dir and node 1 wait for one, and restarts the daemon that manages them.
func listedLocks(c *harness.Cluster, dir, daemon string) {
	file := dir + "/listed"
	c.StartJob(2, "holder", `/usr/bin/python3 -Suc 'import fcntl, os, signal
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
f = open("`+file+`", "w+"); fcntl.flock(f, fcntl.LOCK_EX); fcntl.lockf(f, fcntl.LOCK_SH, 3, 5)
print(os.getpid(), "holds"); signal.pause()'`)
	c.WaitOutput(2, "cat /run/holder", "holds")
	holder := strings.Fields(c.Script(2, "cat /run/holder"))[0]
	lines := `grep " $(printf %02x:%02x:%s $(stat -c '%Hd %Ld %i' ` + file + `)) " /proc/locks`
	c.Expect(nil, lines+" | wc -l", "^2\n$")
	c.StartJob(1, "waiter", "flock "+file+" true")
	c.WaitOutput(2, lines, "-> FLOCK")
	for _, n := range []string{"1", "2"} {
		c.Expect(nil, "onnode "+n+" lslocks -nro COMMAND,TYPE,MODE,START,END,PATH,BLOCKER | grep listed | sort",
			`^flock FLOCK WRITE\* 0 0 `+file+" "+holder+"\npython3 FLOCK WRITE 0 0 "+file+" \npython3 POSIX READ 5 7 "+file+" \n$")
	}
	c.KillDaemon(2, daemon)
	c.WaitOutput(1, lines, "POSIX  ADVISORY  READ "+holder)
	c.Script(2, "kill "+holder)
	c.WaitJob(1, "waiter")
	c.WaitOutput(1, lines+" | wc -l", "0")
}
