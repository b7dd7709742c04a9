package test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
)

// TestDevShm: what users make in /dev/shm is the same file on all nodes.
func TestDevShm(t *testing.T) {
	t.Parallel()
	c := startMoving(t, 3, "sysv.py", "devshm.py", "shmlocks.py", "shmtmpfs.py")
	c.each("as on Linux", func(c *cluster) { c.asOnLinux("devshm.py") })
	c.each("locks", func(c *cluster) { c.asOnLinux("shmlocks.py") })
	c.each("locks of services", shmServiceLocks)
	c.each("a lock holder stays", shmLockHolderStays)
	c.each("like tmpfs", func(c *cluster) { c.asOnLinux("shmtmpfs.py") })
	c.each("differential", shmDifferential)
	c.each("pjdfstest", shmPjdfstest)
	c.each("one name", func(c *cluster) {
		c.stock(nil, `for n in 1 2 3 1; do onnode $n sh -c 'set -C; for i in $(seq 50); do (: >/dev/shm/$i) 2>/dev/null && echo; done' & done |
wc -l; ls /dev/shm | wc -l; rm /dev/shm/*`, "^50\n50\n$")
	})
	c.each("racing appends", func(c *cluster) {
		c.stock(nil, `: >/dev/shm/log; for n in 1 2 3; do onnode $n /usr/bin/python3 -Sc 'import os
f = os.open("/dev/shm/log", os.O_RDWR); os.pwrite(f, b"x", '$n' - 1)
while os.pread(f, 3, 0) != b"xxx": pass
for i in range(200): os.pwritev(f, [b"\n"], 0, os.RWF_APPEND)' & done; wait; wc -l </dev/shm/log; rm /dev/shm/log`, "^600\n$")
	})
	c.each("appends of a service", func(c *cluster) {
		c.stock(nil, `/usr/bin/python3 -Sc 'import os
f = os.open("/dev/shm/log", os.O_RDWR | os.O_CREAT); os.write(f, b"1\n"); os.system("echo 2 | localview tee -a /dev/shm/log >/dev/null")
os.pwritev(f, [b"3\n"], 0, os.RWF_APPEND)'; cat /dev/shm/log; rm /dev/shm/log`, "^1\n2\n3\n$")
	})
	c.each("each node's own", func(c *cluster) {
		c.stock(nil, `cd /dev/shm; localview touch /dev/shm/own; mkdir dir; touch dir/file all; onnode 2 ls; onnode 2 localview ls /dev/shm; ls
rm -r own dir all`, "^all\nall\ndir\nown\n$")
	})
	c.each("roles die", shmRolesDie)
	c.each("locks outlive daemons", shmLocksOutliveDaemons)
	c.each("a lock holder is cut off", shmLockHolderCutOff)
	c.each("a node dies", func(c *cluster) {
		c.user(3, "echo text >/dev/shm/lost")
		c.behind(1, "reader", "exec 3</dev/shm/lost; touch /run/open; while test -e /dev/shm/lost; do sleep 0.05; done; ! cat <&3; echo new >/dev/shm/lost")
		c.says(1, "ls /run", "open")
		testkit.Must(c.t, c.Crash(c.ctx(), 3))
		if said := c.ends(1, "reader"); !strings.Contains(said, "cat: ") {
			c.t.Errorf("a file of a dead node: %s", said)
		}
		c.stock(nil, "onnode 2 cat /dev/shm/lost; umount /dev/shm; cat /dev/shm/lost; touch /dev/shm/own; onnode 2 ls /dev/shm", "^new\nnew\n$")
	})
}

// Open files go on, also those without a name, and their memory is free when they are closed.
func shmRolesDie(c *cluster) {
	c.user(2, "head -c 1M /dev/zero >/dev/shm/theirs; echo named >/dev/shm/named")
	c.behind(1, "user", `cd /dev/shm; head -c 1M /dev/zero >ours; exec 3<ours 4<theirs 5<named 6>>again; rm ours theirs; touch /run/opened
until test -e /run/killed; do sleep 0.02; done; wc -c <&3; wc -c <&4; cat <&5; echo again >&6; cat again; rm named again`)
	c.says(1, "ls /run", "opened")
	c.killRole(1, "iod")
	c.killRole(2, "iod")
	c.do(1, "touch", "/run/killed")
	if got := strings.Join(strings.Fields(c.ends(1, "user")), " "); got != "1048576 1048576 named again" {
		c.t.Errorf("after the death of the roles: %s", got)
	}
	c.says(1, "onnode 1 df --output=used /dev/shm; onnode 2 df --output=used /dev/shm", `^\s*Used\s+0\s+Used\s+0\n$`)
}
