package cfs_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestFileLocks checks that locks on shared file systems are visible on all nodes and survive onnode.
func TestFileLocks(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3, harness.LocalTmp)
	c.Subtest("inherited by onnode", inheritedLocks)
	c.Subtest("onnode is killed", lockOutlivesCommand)
	c.Subtest("a plain onnode is killed", lockOutlivesPlainCaller)
	c.Subtest("mapped beside onnode", lockedMemoryIsMapped)
	c.Subtest("directory on two nodes", directoryLockedTwice)
	c.Subtest("FIFO on two nodes", fifoLockedTwice)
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
	c.Expect(nil, harness.DialogPrelude+lockScripts+`R=$(onnode -n 2 localview pgrep -P 1 -xf 'ssi rexecd')
run /usr/bin/python3 -Sc "$take" lockf 2 onnode 2 cat 2>record; ask runs; ssi kill -s STOP --node 2 $R; kill -9 $P
timeout 1 /usr/bin/python3 -Sc "$take" lockf 9 ssi kill -0 --node 2 $P 9>record 2>/dev/null && echo still runs
ssi kill -s CONT --node 2 $R; wait $P 2>/dev/null; echo $?`, "^runs\n137\n$")
}

// lockScripts defines $take, which locks a descriptor and executes a command, $job, which stores its PID in a file,
// and $ended, which fails if that process is running.
const lockScripts = `py() { /usr/bin/python3 -Sc "$@"; }; take='import fcntl, os, sys
getattr(fcntl, sys.argv[1])(int(sys.argv[2]), fcntl.LOCK_EX); os.execvp(sys.argv[3], sys.argv[3:])'
job='trap "" HUP; echo $$ >$0; exec sleep 999'
ended='! grep -s "^State:.[RS]" /proc/$(cat $0)/status || { echo $0; exit 1; }'
started() { until [ -s $1 ]; do sleep 0.05; done; }
`

// lockOutlivesPlainCaller kills callers that are not surrogates. Their commands survive the hangup for 2 s.
func lockOutlivesPlainCaller(c *harness.Cluster) {
	c.Expect(nil, lockScripts+`try() { F=$1/plain-$2-$3; J=$(mktemp -p /srv)
eval '/usr/bin/python3 -Sc "$take" $2 $3 onnode -l 2 sh -c "$job" $J' "$3<>$F &"; started $J; kill -9 $!
py "$take" $2 9 onnode -l 2 sh -c "$ended" $J 9<>$F || echo "$@"; }
try /srv flock 8 & try /srv lockf 2 & try /dev/shm flock 0 & try /dev/shm lockf 8 & try /tmp flock 8 & wait
for d in /tmp /tmp /srv /srv /dev/shm /dev/shm; do flock -n $d/again onnode -l 2 true || echo $d; done`, "^$")
}

// lockReleasedBySharer checks that the command's node does not keep a lock that the caller's parent has released.
func lockReleasedBySharer(c *harness.Cluster) {
	for _, file := range []string{"/srv/released", "/dev/shm/released"} {
		c.Expect(nil, harness.DialogPrelude+"F="+file+`; exec 8>$F; flock 8
run onnode 2 cat; ask runs; migrate 3 $P >/dev/null; ask moved; end; flock -u 8; flock -n 8 && echo free
run setpriv --reuid=65534 onnode -l 2 cat; ask runs; flock -n 8 && lslocks -nro INODE | grep -cx $(stat -c %i $F)
flock -u 8; flock $F echo free; end`, "^runs\nmoved\nstatus 0\nfree\nruns\n1\nfree\nstatus 0\n$")
	}
	// The caller of a command with a new PID outlives its node's rexecd, which watches its locks.
	c.StartJob(1, "restart", harness.DialogPrelude+`exec 8>/srv/restart; flock 8; run onnode -l 2 cat; ask runs
until [ -e /run/restarted ]; do sleep 0.05; done; flock -u 8; flock /srv/restart true; ask free; exec 3>&-; wait $P`)
	c.WaitOutput(1, "cat /run/restart", "runs")
	c.KillDaemon(1, "rexecd")
	c.Must(1, "touch", "/run/restarted")
	c.ExpectEqual("after a restart", c.WaitJob(1, "restart"), "runs\nfree")
}

// lockedMemoryIsMapped checks that the daemons' descriptors of a locked file do not keep other nodes from mapping it.
func lockedMemoryIsMapped(c *harness.Cluster) {
	c.Expect(nil, `for home in 1 2; do F=/dev/shm/mapped$home; onnode $home sh -c "echo a >$F"
flock $F onnode 2 onnode 3 /usr/bin/python3 -Sc 'import mmap, os, sys
print(mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 1)[0])' $F; done`, "^97\n97\n$")
}

// lockOutlivesNode crashes the node of callers whose commands ignore SIGHUP.
func lockOutlivesNode(c *harness.Cluster) {
	c.Script(1, "mkdir -m 777 /srv/jobs; umask 77; touch /srv/unreadable /srv/unlinked /dev/shm/remote")
	cases := []struct{ name, dir, caller, next string }{
		{"plain", "/srv", "onnode -l 2", ""},
		{"stream", "/srv", "<&8 8<&- onnode 2", ""},
		{"unreadable", "/srv", "setpriv --reuid=65534 onnode 2", ""},
		{"unlinked", "/srv", "started $J.open; rm $F; onnode 2", ""},
		{"migrated", "/srv", `onnode 1 sh -c 'migrate 2 $$ && exec "$@"' -`, // it survives its home
			"flock /srv/plain true; flock -n 8 || kill -9 $(cat $J);"},
		{"remote", "/dev/shm", "onnode 2", ""},
		{"home", "/dev/shm", "onnode 2", "exec 8>&-; while [ -e $F ]; do sleep 0.05; done; exec 8<>$F;"},
	}
	for _, k := range cases {
		setup := lockScripts + "F=" + k.dir + "/" + k.name + " J=/srv/jobs/" + k.name + "; cd /; "
		c.StartJob(3, k.name, setup+"exec 8<>$F; flock 8; echo >$J.held; "+k.caller+` sh -c "$job" $J`)
		c.StartJob(2, k.name, setup+"started $J.held; exec 8<>$F; echo >$J.open; "+k.next+
			` flock 8 && localview sh -c "$ended" $J`)
		c.Script(2, setup+"started $J; started $J.open")
	}
	c.KillDaemon(2, "rexecd") // the commands and the copies of their locks survive that
	c.Script(2, "onnode 3 onnode 2 true")
	c.WaitProcesses(2, "sleep 999", len(cases))
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	for _, k := range cases {
		c.Subtest(k.name, func(c *harness.Cluster) { c.WaitJob(2, k.name) })
	}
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

func fifoLockedTwice(c *harness.Cluster) {
	const hold = `/usr/bin/python3 -Sc 'import fcntl, os, sys, time
fcntl.lockf(os.open("/srv/queue", getattr(os, sys.argv[1])), fcntl.LOCK_EX)
while not os.path.exists("/srv/queue.done"): time.sleep(0.2)' `
	c.Script(1, "mkfifo /srv/queue")
	c.StartJob(1, "fifo-reader", hold+"O_RDWR")
	c.StartJob(2, "fifo-writer", hold+"O_WRONLY")
	c.WaitOutput(1, "ssi status", `"/srv/queue" is locked by process`)
	c.Expect(nil, "lslocks -nro TYPE,MODE,PATH | grep /srv/queue", "^(POSIX WRITE /srv/queue\n){2}$")
	c.Script(1, "touch /srv/queue.done")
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
read _ <$D/ready; migrate 2 $P >/dev/null; ask b; echo >$D/go; wait $!; cat /srv/seen; end`, "^a\nb\na\nb\nstatus 0\n$")
}
