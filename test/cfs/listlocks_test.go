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
	c.Subtest("fdinfo", descriptorLocks)
}

// descriptorLocks compares the fdinfo of locked files with that of a local file system, before and after a migration.
func descriptorLocks(c *harness.Cluster) {
	const want = "3: 1: FLOCK  ADVISORY  WRITE PID FILE 0 EOF\n3: 2: POSIX  ADVISORY  READ PID FILE 5 7\n" +
		"4: 1: OFDLCK ADVISORY  WRITE -1 FILE 10 EOF\n"
	const inherited = "3: 1: FLOCK  ADVISORY  WRITE PID FILE 0 EOF\n4: 1: OFDLCK ADVISORY  WRITE -1 FILE 10 EOF\n"
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	c.Script(1, "mkdir -m 777 /run/info /srv/info /dev/shm/info")
	for dir, moves := range map[string]string{"/run/info": "", "/srv/info": "2 1", "/dev/shm/info": ""} {
		c.Expect(nobody, harness.DialogPrelude+`run /usr/bin/python3 -Suc 'import fcntl, os, struct, sys
a, b, unlocked = (os.open("`+dir+`/f", os.O_RDWR | os.O_CREAT) for _ in "123")
fcntl.flock(a, fcntl.LOCK_EX); fcntl.lockf(a, fcntl.LOCK_SH, 3, 5)
fcntl.fcntl(b, fcntl.F_OFD_SETLK, struct.pack("hhqqq", fcntl.F_WRLCK, 0, 10, 0, 0))
me = str(os.getpid())
def show(name):
    st = os.fstat(a); file = "%02x:%02x:%d" % (os.major(st.st_dev), os.minor(st.st_dev), st.st_ino)
    return "".join(f"{fd}: {line[6:]}" for fd in (a, b, unlocked) for line in open(f"/proc/{name}/fdinfo/{fd}")
        if line.startswith("lock:\t")).replace(file, "FILE").replace(" " + me + " ", " PID ")
for line in sys.stdin:
    if line == "child\n" and os.fork(): os.wait(); continue
    print(repr(show("self")), show("self") == show(os.getpid()))
    if line == "child\n": os._exit(0)'
show() { eval "printf $(ask $1 | sed 's/ True$//')"; }
show child; show; for n in `+moves+`; do migrate $n $P >/dev/null; show; done
for n in 1 2; do onnode $n grep -c ^lock: /proc/$P/fdinfo/3; done; end`,
			"^"+inherited+strings.Repeat(want, 1+len(strings.Fields(moves)))+"2\n2\nstatus 0\n$")
	}
	// Another user gets the kernel's refusal.
	c.Expect(nil, "exec 5>/srv/info/g; flock 5; grep -c ^lock: /proc/$$/fdinfo/5; "+strings.Join(nobody, " ")+
		" cat /proc/$$/fdinfo/5 2>&1; true", "^1\ncat: .*: Permission denied\n$")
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
