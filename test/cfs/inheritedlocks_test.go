package cfs_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// manyLocks defines `many COUNT FILE COMMAND…`, which locks every second byte of a file and executes a command.
const manyLocks = lockScripts + `many() { py 'import fcntl, os, sys
os.set_inheritable(f := os.open(sys.argv[2], os.O_RDWR | os.O_CREAT), True)
for i in range(int(sys.argv[1])): fcntl.lockf(f, fcntl.LOCK_EX, 1, 2 * i)
os.execvp(sys.argv[3], sys.argv[3:])' "$@"; }
`

// TestInheritedLocks checks that a command never outlasts a lock that it has inherited, even one without a copy.
func TestInheritedLocks(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3, harness.LocalTmp)
	c.Subtest("local record lock", localRecordLock)
	c.Subtest("a daemon dies too", localLockSurvivesDaemons)
	c.Subtest("the node dies", commandEndsWithNode)
	c.Subtest("refused", uncopiedLockIsRefused)
}

func localRecordLock(c *harness.Cluster) {
	c.Expect(nil, lockScripts+`F=/run/record J=/srv/record
/usr/bin/python3 -Sc "$take" lockf 8 onnode -l 2 sh -c "$job" $J 8<>$F & started $J; kill -9 $!
py "$take" lockf 9 onnode -l 2 sh -c "$ended" $J 9<>$F
for i in 1 2 3; do flock -n $F onall true || echo still locked; done
flock $F onnode 2 /missing 2>/dev/null; flock -n $F true`, "^$")
}

// localLockSurvivesDaemons kills callers together with the daemons of their node.
func localLockSurvivesDaemons(c *harness.Cluster) {
	callers := map[string]string{"placed": "onnode 2", "plain": "onnode -l 2", "all": "onall"}
	for name, caller := range callers {
		c.StartJob(3, name, lockScripts+"F=/tmp/"+name+" J=/srv/"+name+`
(flock 8; exec `+caller+` sh -c '[ $SSI_NODE = 2 ] || exit 0;'"$job" $J) 8>$F &
started $J; echo $! >>/run/callers; flock -o $F sh -c "$ended" $J`)
	}
	c.WaitMatch(3, "wc -l </run/callers", "^3")
	c.StartJob(3, "killer", `localview sh -c 'kill -9 $(pgrep -P 1 -xf "ssi rexecd") $(cat /run/callers)'`)
	for name := range callers {
		c.Subtest(name, func(c *harness.Cluster) { c.WaitJob(3, name) })
	}
}

func commandEndsWithNode(c *harness.Cluster) {
	c.StartJob(3, "many", manyLocks+`many 100 /srv/many onnode 2 sh -c "$job" /srv/many.pid`)
	c.StartJob(3, "local", lockScripts+`flock /tmp/local onnode 1 sh -c 'migrate 2 $$;'"$job" /srv/local.pid`)
	c.Script(2, lockScripts+"started /srv/many.pid; started /srv/local.pid")
	c.StartJob(2, "last", lockScripts+`py 'import fcntl; fcntl.lockf(0, fcntl.LOCK_EX, 1, 198)' <>/srv/many
localview sh -c "$ended" /srv/many.pid`)
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.Expect(nil, lockScripts+`onnode -l 2 sh -c "$ended" /srv/local.pid`, "^$")
	c.WaitJob(2, "last")
}

func uncopiedLockIsRefused(c *harness.Cluster) {
	for _, count := range []string{"257", "600"} { // the latter do not fit into one list of the file system
		c.ExpectStatus(nil, manyLocks+"many "+count+" /srv/more onnode 2 echo runs", 255, "^$", "too many locks")
	}
	c.ExpectStatus(nil, manyLocks+`a=$(printf %0104000d 0); many 100 /srv/more onnode 2 true $a $a $a $a $a $a $a $a $a $a`,
		255, "^$", "too long")
	c.Script(2, "umount -l /dev/shm")
	c.ExpectStatus(nil, "flock /dev/shm/lock onnode 2 echo runs", 255, "^$", "not mounted")
}
