package test

import (
	"os"
	"testing"
)

// namedLocks: `ssi lock` excludes programs of all nodes and users, as flock(1) does on one machine.
func namedLocks(c *cluster) {
	c.userSees(2, "ssi lock -n a echo free", "free")
	c.stock(nil, `cd /srv; echo 0 >count; for n in 1 2 3; do
onnode -n $n sh -c 'for i in $(seq 5); do ssi lock "a name" sh -c "n=\$(cat count); sleep 0.01; echo \$((n+1)) >count"; done' &
done; wait; cat count`, "^15\n$")
	const nobody = "setpriv --reuid=65534 "
	c.stock(nil, "ssi lock -s a onnode 2 "+nobody+"ssi lock -sn a onnode 3 ssi lock -n b -- echo -n all", "^all$")
	for _, args := range []string{"a onnode 2 ssi lock -n", "-s a onnode 2 " + nobody + "ssi lock -w 0", "a onnode 3 ssi lock -s -w 50ms"} {
		c.stockFails(nil, "ssi lock "+args+" a echo twice", 75, "^$", `^lock: "a": another process has it`+"\n$")
	}
	c.stockFails(nil, "ssi lock a sh -c 'exit 3'", 3, "^$", "^$")
	c.stockFails(nil, "ssi lock a sh -c 'kill -9 $$'", 137, "^$", "^$")
	c.stockFails(nil, "ssi lock a no-such-program", 127, "^$", "^[^\n]*no-such-program[^\n]*\n$")
	for _, args := range []string{"a", "a --", "'' true", "-w -1s a true", "-w soon a true", "-n -w 1s a true"} {
		c.stockFails(nil, "ssi lock "+args, 2, "^$", "^lock: ")
	}
	c.fails(1, 1, []string{"locks need a root that all nodes share"}, "ssi", "lock", "a", "true") // beneath CFS

	c.behind(3, "holder", "ssi lock held sh -c 'kill -9 $PPID; echo alone; exec sleep 1000'")
	c.userSees(3, "cat /run/holder", "alone")
	c.stockFails(nil, "ssi lock -n held true", 75, "^$", "has it")
}

// handOffs prints how long it takes from the end of a command with a lock to the begin of the next, on another node.
const handOffs = `cat >/srv/turns.py <<'END'
import fcntl, os, struct, sys, time
f = os.open("/var/lib/ssi-nodes/locks", os.O_WRONLY)
def lock(kind): fcntl.fcntl(f, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", kind, 0, 1, 1, 0))
for _ in range(500):
    lock(fcntl.F_WRLCK)
    got = time.time_ns()
    time.sleep(0.003) # for the other to wait
    print(got, time.time_ns(), sys.argv[1])
    lock(fcntl.F_UNLCK)
    time.sleep(0.001)
END
median() { sort -n | awk -v what="$1" '$3 != who && NR > 1 { print ($1 - end) / 1000 } { end = $2; who = $3 }' | sort -n |
	awk -v what="$1" '{ t[NR] = $1 } END { printf "%s: median %.0f µs of %d\n", what, t[int(NR / 2)], NR }'; }
for n in 2 3; do onnode -n $n python3 /srv/turns.py $n >/tmp/turns$n & done; wait
cat /tmp/turns? | median "the lock"
for n in 2 3; do onnode -n $n bash -c 'for i in {1..100}; do
	ssi lock a bash -c "a=\${EPOCHREALTIME/./}; sleep 0.05; echo \${a}000 \${EPOCHREALTIME/./}000 $0"; done' $n >/tmp/turns$n & done; wait
cat /tmp/turns? | median "ssi lock, from one bash to the next"`

// TestLockTimes measures the hand-off between two clients of a third node.
func TestLockTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-takeover` runs it")
	}
	c := startCFS(t, 3)
	c.userSees(2, "ssi lock -n a echo free", "free")
	t.Log("\n" + c.user(1, handOffs))
}
