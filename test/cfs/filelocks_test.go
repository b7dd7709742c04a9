package cfs_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestFileLocks checks that locks on shared file systems are visible on all nodes and survive onnode.
func TestFileLocks(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Subtest("inherited by onnode", inheritedLocks)
	c.Subtest("onnode is killed", lockOutlivesCommand)
	c.Subtest("directory on two nodes", directoryLockedTwice)
	c.Subtest("unlinked file on two nodes", unlinkedOnTwoNodes)
	c.Subtest("32-bit inode numbers in proc", smallProcInodes)
	c.Subtest("released beside onnode", lockReleasedBySharer)
	c.Subtest("migration under ssi lock", migrationUnderNamedLock)
	c.Subtest("the node of onnode dies", lockOutlivesNode)
}

func migrationUnderNamedLock(c *harness.Cluster) {
	c.Expect(nil, `for close in False True; do ssi lock a /usr/bin/python3 -Sc 'import subprocess, sys
subprocess.run(sys.argv[1], shell=True, close_fds='$close')' 'migrate 2 $$ 2>&1 >/dev/null; where_pid $$'; done`,
		"^.*has a lock.*\n1\n.*lacks the descriptor of the lock.*\n1\n$")
}

func inheritedLocks(c *harness.Cluster) {
	const script = harness.DialogPrelude + `lock='import fcntl, os, struct, sys
how, name, number = sys.argv[1:4]
f = os.open(name, os.O_RDONLY if os.path.isdir(name) else os.O_RDWR | os.O_CREAT)
f, _ = os.dup2(f, int(number)), os.close(f)
try:
    if how == "ofd": fcntl.fcntl(f, fcntl.F_OFD_SETLK, struct.pack("qqqq", fcntl.F_WRLCK, 0, 0, 0))
    else: getattr(fcntl, how)(f, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError: print("held")
else: os.execvp(sys.argv[4], sys.argv[4:])'
try() { /usr/bin/python3 -Sc "$lock" $1 $2 9 echo free; }
run /usr/bin/python3 -Sc "$lock" "$@" onnode 2 cat; ask runs; try "$@"
migrate 1 $P 2>&1 | grep -o 'holds a lock'; try "$@"; end
until [ $(try "$@") = free ]; do sleep 0.01; done`
	for _, args := range []string{"flock /srv/l 8", "lockf /srv/l 8", "ofd /srv/l 8", "lockf /srv/l 2", "flock /srv 8",
		"lockf /tmp/l 2", "flock /tmp/l 200", "lockf /dev/shm/l 2", "flock /dev/shm/l 8"} {
		c.Expect(nil, "set -- "+args+"; "+script, "^runs\nheld\nholds a lock\nheld\nstatus 0\n$")
	}
	c.Expect(nil, harness.DialogPrelude+"run onnode 2 cat 8>/srv/unlocked; ask a; migrate 1 $P >/dev/null; end", "^a\nstatus 0\n$")
}

// lockOutlivesCommand kills a caller while the daemon of its command is stopped, and then while its output is blocked.
func lockOutlivesCommand(c *harness.Cluster) {
	for _, file := range []string{"/srv/killed", "/tmp/killed", "/dev/shm/killed"} {
		c.Expect(nil, harness.DialogPrelude+"F="+file+`; R=$(onnode -n 2 localview pgrep -P 1 -xf 'ssi rexecd')
hold() { run sh -c 'exec 8>$0; flock 8; exec onnode 2 "$@"' $F "$@"; }
hold cat; ask runs; ssi kill -s STOP --node 2 $R; kill -9 $P
flock -w 1 $F ssi kill -0 --node 2 $P 2>/dev/null && echo still runs
ssi kill -s CONT --node 2 $R; wait $P 2>/dev/null; echo $?
hold yes; ask; kill -9 $P; flock $F true; wait $P 2>/dev/null; echo $?`, "^runs\n137\ny\n137\n$")
	}
}

// awaitReserved is a shell function that waits until rexecd of a node has opened a file to hold its lock.
const awaitReserved = `reserved() { onnode -n $1 localview sh -c '
until ls -l /proc/$(pgrep -P 1 -xf "ssi rexecd")/fd 2>&1 | grep -q $0; do sleep 0.02; done' $2 8>&-; }
`

// lockReleasedBySharer checks that the command's node does not keep a lock that the caller's parent has released.
func lockReleasedBySharer(c *harness.Cluster) {
	c.Script(1, "install -m 666 /dev/null /srv/released")
	c.Expect(nil, harness.DialogPrelude+awaitReserved+`F=/srv/released; exec 8>$F; flock 8
run onnode 2 cat; reserved 2 $F; migrate 3 $P >/dev/null; ask moved; reserved 3 $F; end; flock -u 8; flock -n 8 && echo free
run setpriv --reuid=65534 onnode 2 cat; reserved 2 $F; flock -u 8; flock $F echo free; end`, "^moved\nstatus 0\nfree\nfree\nstatus 0\n$")
}

// lockOutlivesNode crashes the node of a caller whose command ignores SIGHUP.
func lockOutlivesNode(c *harness.Cluster) {
	c.StartJob(3, "caller", `flock /srv/crash onnode 2 sh -c 'trap "" HUP; echo $$ >/tmp/job; exec sleep 999'`)
	c.Script(2, awaitReserved+"until [ -s /tmp/job ]; do sleep 0.02; done; reserved 2 /srv/crash")
	c.StartJob(2, "next", `flock /srv/crash localview sh -c '! grep -s "^State:.[RS]" /proc/$(cat /tmp/job)/status'`)
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	c.WaitJob(2, "next")
}

func directoryLockedTwice(c *harness.Cluster) {
	const hold = " /srv/spool sh -c 'until [ -e /srv/spool/done ]; do sleep 0.2; done'"
	c.Script(1, "mkdir /srv/spool")
	c.StartJob(1, "first", "flock"+hold)
	c.StartJob(2, "second", "flock -s"+hold)
	c.WaitOutput(1, "ssi status", `"/srv/spool" is locked by process`)
	c.Expect(nil, "lslocks -nro MODE,PATH | grep spool | sort -r", "^WRITE /srv/spool\nREAD /srv/spool\n$")
	c.Script(1, "touch /srv/spool/done")
	c.WaitOutput(1, "ssi status | grep -c 'is locked by'", "0")
}

// smallProcInodes checks what 32-bit programs without large-file support need of readdir(3) and stat(2).
func smallProcInodes(c *harness.Cluster) {
	c.Expect(nil, harness.DialogPrelude+`run onnode 2 cat; ask runs; /usr/bin/python3 -Sc 'import os, sys
for d in sys.argv[1:]:
    for e in os.scandir(os.open(d, os.O_NOFOLLOW)):
        try: assert max(e.inode(), os.lstat(d + "/" + e.name).st_ino) < 1 << 32, (d, e)
        except FileNotFoundError: pass' /proc /proc/$$ /proc/$P /proc/$P/fd /proc/$P/task /proc/cluster /cluster/node2; end`,
		"^runs\nstatus 0\n$")
}

// unlinkedOnTwoNodes checks that migration does not split an unlinked file into two copies.
func unlinkedOnTwoNodes(c *harness.Cluster) {
	c.Expect(nil, harness.DialogPrelude+`run sh -c 'exec 5>/srv/gone; while read l; do echo $l >&5; echo $l; done'; ask a
mkfifo $D/ready $D/go; onnode 2 sh -c 'exec 5</srv/gone; rm /srv/gone; echo; read _; cat <&5 >/srv/seen' <>$D/go >$D/ready &
read _ <$D/ready; migrate 2 $P 2>&1 | grep -o 'open on another node'; ask b; echo >$D/go; wait $!; cat /srv/seen
until migrate 2 $P >/dev/null 2>&1; do sleep 0.05; done; end`, "^a\nopen on another node\nb\na\nb\nstatus 0\n$")
}
