package test

import (
	"strings"
	"testing"
)

// TestListedLocks checks that /proc/locks and lslocks show the locks and waiters of all nodes.
func TestListedLocks(t *testing.T) {
	t.Parallel()
	c := startCFS(t, 2)
	c.each("CFS", func(c *cluster) { listedLocks(c, "/srv", "cfs") })
	c.each("shm", func(c *cluster) { listedLocks(c, "/dev/shm", "iod") })
}

// listedLocks has node 2 hold locks in dir and node 1 wait for one, and restarts the daemon that manages them.
func listedLocks(c *cluster, dir, daemon string) {
	file := dir + "/listed"
	c.behind(2, "holder", `/usr/bin/python3 -Suc 'import fcntl, os, signal
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
f = open("`+file+`", "w+"); fcntl.flock(f, fcntl.LOCK_EX); fcntl.lockf(f, fcntl.LOCK_SH, 3, 5)
print(os.getpid(), "holds"); signal.pause()'`)
	c.userSees(2, "cat /run/holder", "holds")
	holder := strings.Fields(c.user(2, "cat /run/holder"))[0]
	lines := `grep " $(printf %02x:%02x:%s $(stat -c '%Hd %Ld %i' ` + file + `)) " /proc/locks`
	c.stock(nil, lines+" | wc -l", "^2\n$")
	c.behind(1, "waiter", "flock "+file+" true")
	c.userSees(2, lines, "-> FLOCK")
	for _, n := range []string{"1", "2"} {
		c.stock(nil, "onnode "+n+" lslocks -nro COMMAND,TYPE,MODE,START,END,PATH,BLOCKER | grep listed | sort",
			`^flock FLOCK WRITE\* 0 0 `+file+" "+holder+"\npython3 FLOCK WRITE 0 0 "+file+" \npython3 POSIX READ 5 7 "+file+" \n$")
	}
	c.killRole(2, daemon)
	c.userSees(1, lines, "POSIX  ADVISORY  READ "+holder)
	c.user(2, "kill "+holder)
	c.ends(1, "waiter")
	c.userSees(1, lines+" | wc -l", "0")
}
