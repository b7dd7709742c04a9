package ipc_test

import (
	"errors"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// lockShm is a command that opens /dev/shm/lock as f and evaluates each line of its input.
const lockShm = pythonByLine + `import errno, os
from fcntl import *
f = os.open("/dev/shm/lock", os.O_RDWR | os.O_CREAT); NOW = LOCK_EX | LOCK_NB
for line in sys.stdin:
    try: eval(line); print("ok")
    except OSError as e: print(errno.errorcode[e.errno])'`

// tryShmLocks tries both kinds of lock without waiting.
const tryShmLocks = `printf 'flock(f, NOW)\nlockf(f, NOW)\n' | ` + lockShm

// Locks conflict with those taken on the tmpfs itself.
func shmServiceLocks(c *harness.Cluster) {
	c.Expect(nil, harness.DialogPrelude+`: >/dev/shm/lock; run onnode 2 `+lockShm+`; ask 'flock(f, NOW), lockf(f, NOW, 9), lockf(f, LOCK_UN, 1, 4)'
printf 'flock(f, NOW)\nlockf(f, NOW, 1, 3)\nlockf(f, NOW, 1, 4)\nlockf(f, NOW, 1, 5)\n' | localview `+lockShm+`; end`,
		"^ok\nEAGAIN\nEAGAIN\nok\nEAGAIN\nstatus 0\n$")
	c.Expect(nil, harness.DialogPrelude+`run localview `+lockShm+`; ask 'flock(f, LOCK_EX), lockf(f, LOCK_EX)'
flock /dev/shm/lock true 3>&- 4<&- & `+tryShmLocks+`; end; wait; rm /dev/shm/lock`, "^ok\nEAGAIN\nEAGAIN\nstatus 0\n$")
}

// A migration does not drop a lock.
func shmLockHolderStays(c *harness.Cluster) {
	c.Expect(nil, harness.DialogPrelude+`run `+lockShm+`; ask 'lockf(f, NOW)'; migrate 2 $P 2>&1; ask 'lockf(f, LOCK_UN)'
migrate 2 $P; end; rm /dev/shm/lock`, `^ok\n.*has a lock.*\nok\n\d+ has moved.*\nstatus 0\n$`)
}

// holdShmLocks creates the file on node 1 and locks it on node 3. finish has the holder evaluate a line and exit.
func holdShmLocks(c *harness.Cluster, name, last string) (finish func() string) {
	c.Script(1, ": >/dev/shm/lock")
	c.StartJob(3, name, `mkfifo /run/go; { echo 'flock(f, NOW), lockf(f, NOW)'; cat /run/go; } | `+lockShm)
	c.WaitOutput(3, "cat /run/"+name, "ok\n")
	return func() string {
		c.Must(3, "sh", "-c", `echo "$0" >/run/go; rm /run/go`, last)
		return c.WaitJob(3, name)
	}
}

func shmLocksOutliveDaemons(c *harness.Cluster) {
	finish := holdShmLocks(c, "holder", "os.write(f, b'first')")
	c.StartJob(2, "waiter", "flock /dev/shm/lock cat /dev/shm/lock; echo")
	c.WaitMatch(2, `grep ":$(stat -c %i /dev/shm/lock) " /proc/locks | grep -oE '(-> )?(FLOCK|POSIX)' | LC_ALL=C sort`, "^-> FLOCK\nFLOCK\nPOSIX\n$")
	for _, n := range harness.FirstNodes(3) {
		c.KillDaemon(n, "iod")
		c.Expect(nil, tryShmLocks, "^EAGAIN\nEAGAIN\n$")
	}
	c.ExpectEqual("the holder", finish(), "ok\nok")
	c.ExpectEqual("the waiter", c.WaitJob(2, "waiter"), "first")
	c.WaitMatch(1, tryShmLocks, "^ok\nok\n$")
	c.Script(1, "rm /dev/shm/lock")
}

// The locks of a node end when it is declared dead. When it returns, their holder cannot change any file.
func shmLockHolderCutOff(c *harness.Cluster) {
	finish := holdShmLocks(c, "loser", `os.write(f, b'late')
open('/dev/shm/data', 'ab', 0).write(b'late')
os.unlink('/dev/shm/data')
os.close(f), os.unlink('/dev/shm/data')`)
	c.StartJob(3, "fenced", `mkfifo /run/cut; exec 5</dev/shm/lock 6>/dev/shm/data; echo ready; cat /run/cut; /bin/echo late >&6 2>&- || echo refused`)
	c.WaitOutput(3, "cat /run/fenced", "ready\n")
	testkit.Must(c.T, errors.Join(c.Cut(c.Context(), 3, 1, false), c.Cut(c.Context(), 3, 2, false)))
	c.WaitMatch(1, tryShmLocks, "^ok\nok\n$")
	c.Must(3, "sh", "-c", ": >/run/cut")
	c.WaitConsoleOutput(3, "cat /proc/$(pgrep -xf '/bin/echo late')/wchan", "request_wait_answer")
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	c.ExpectEqual("a writer on the fenced node", c.WaitJob(3, "fenced"), "ready\nrefused")
	c.WaitServing(harness.FirstNodes(3))
	c.WaitMatch(3, "ls /dev/shm", "lock")
	c.Script(3, "echo bystander >/dev/shm/data")
	c.ExpectEqual("the holder", finish(), "ok\nEIO\nEIO\nEIO\nok")
	c.WaitMatch(3, tryShmLocks, "^ok\nok\n$")
	c.Expect(nil, "cat /dev/shm/lock; rm /dev/shm/lock", "^$")
}
