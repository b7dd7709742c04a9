package ipc_test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestDevShm: a file that a user creates in /dev/shm is the same file on all nodes.
func TestDevShm(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py", "devshm.py", "shmlocks.py", "shmtmpfs.py", "shmrename.py")
	c.Subtest("as on Linux", func(c *harness.Cluster) { asOnLinux(c, "devshm.py") })
	c.Subtest("locks", func(c *harness.Cluster) { asOnLinux(c, "shmlocks.py") })
	c.Subtest("locks of services", shmServiceLocks)
	c.Subtest("a lock holder stays", shmLockHolderStays)
	c.Subtest("like tmpfs", func(c *harness.Cluster) { asOnLinux(c, "shmtmpfs.py") })
	c.Subtest("flags of the root", func(c *harness.Cluster) {
		c.Expect(nil, "! chattr +i /dev/shm 2>&1", "not supported")
	})
	c.Subtest("differential", shmDifferential)
	c.Subtest("pjdfstest", shmPjdfstest)
	c.Subtest("one name", func(c *harness.Cluster) {
		c.Expect(nil, `for n in 1 2 3 1; do onnode $n sh -c 'set -C; for i in $(seq 50); do (: >/dev/shm/$i) 2>/dev/null && echo; done' & done |
wc -l; ls /dev/shm | wc -l; rm /dev/shm/*`, "^50\n50\n$")
	})
	c.Subtest("racing appends", func(c *harness.Cluster) {
		c.Expect(nil, `: >/dev/shm/log; for n in 1 2 3; do onnode $n /usr/bin/python3 -Sc 'import os
f = os.open("/dev/shm/log", os.O_RDWR); os.pwrite(f, b"x", '$n' - 1)
while os.pread(f, 3, 0) != b"xxx": pass
for i in range(200): os.pwritev(f, [b"\n"], 0, os.RWF_APPEND)' & done; wait; wc -l </dev/shm/log; rm /dev/shm/log`, "^600\n$")
	})
	c.Subtest("appends of a service", func(c *harness.Cluster) {
		c.Expect(nil, `/usr/bin/python3 -Sc 'import os
f = os.open("/dev/shm/log", os.O_RDWR | os.O_CREAT); os.write(f, b"1\n"); os.system("echo 2 | localview tee -a /dev/shm/log >/dev/null")
os.pwritev(f, [b"3\n"], 0, os.RWF_APPEND)'; cat /dev/shm/log; rm /dev/shm/log`, "^1\n2\n3\n$")
	})
	c.Subtest("each node's own", func(c *harness.Cluster) {
		c.Expect(nil, `cd /dev/shm; localview touch /dev/shm/own; localview mkdir dir; touch dir/file all; onnode 2 ls; onnode 2 localview ls /dev/shm; ls
rm -r own dir all`, "^all\nall\ndir\nown\n$")
	})
	c.Subtest("name conflicts", shmNameConflicts)
	c.Subtest("racing renames", shmRacingRenames)
	c.Subtest("watched appends", shmWatchedAppends)
	c.Subtest("size during events", shmSizeDuringEvents)
	c.Subtest("roles die", shmRolesDie)
	c.Subtest("locks outlive daemons", shmLocksOutliveDaemons)
	c.Subtest("a lock holder is cut off", shmLockHolderCutOff)
	c.Subtest("a node dies", func(c *harness.Cluster) {
		c.Script(3, "echo text >/dev/shm/lost")
		c.StartJob(1, "reader", "exec 3</dev/shm/lost; touch /run/holds-lost; while test -e /dev/shm/lost; do sleep 0.05; done; ! cat <&3; echo new >/dev/shm/lost")
		c.WaitMatch(1, "ls /run", "holds-lost")
		testkit.Must(c.T, c.Crash(c.Context(), 3))
		if said := c.WaitJob(1, "reader"); !strings.Contains(said, "cat: ") {
			c.T.Errorf("a file of a dead node: %s", said)
		}
		c.Expect(nil, "onnode 2 cat /dev/shm/lost; umount /dev/shm; cat /dev/shm/lost; touch /dev/shm/own; onnode 2 ls /dev/shm", "^new\nnew\n$")
	})
}

// Open files, even unlinked ones, survive daemon restarts. Closing them frees their memory.
func shmRolesDie(c *harness.Cluster) {
	c.Script(2, "head -c 1M /dev/zero >/dev/shm/theirs; echo named >/dev/shm/named")
	c.StartJob(1, "user", `cd /dev/shm; head -c 1M /dev/zero >ours; exec 3<ours 4<theirs 5<named 6>>again; rm ours theirs; touch /run/opened
until test -e /run/killed; do sleep 0.02; done; wc -c <&3; wc -c <&4; cat <&5; echo again >&6; cat again; rm named again`)
	c.WaitMatch(1, "ls /run", "opened")
	c.KillDaemon(1, "iod")
	c.KillDaemon(2, "iod")
	c.Must(1, "touch", "/run/killed")
	if got := strings.Join(strings.Fields(c.WaitJob(1, "user")), " "); got != "1048576 1048576 named again" {
		c.T.Errorf("after the death of the roles: %s", got)
	}
	c.WaitMatch(1, "onnode 1 df --output=used /dev/shm; onnode 2 df --output=used /dev/shm", `^\s*Used\s+0\s+Used\s+0\n$`)
}
