package storage_test

import (
	"fmt"
	"os"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// namedLocks: `ssi lock` excludes programs of all nodes and users, as flock(1) does on one machine.
func namedLocks(c *harness.Cluster) {
	c.WaitOutput(2, "ssi lock -n a echo free", "free")
	c.Expect(nil, `cd /srv; echo 0 >count; for n in 1 2 3; do
onnode -n $n sh -c 'for i in $(seq 5); do ssi lock "a name" sh -c "n=\$(cat count); sleep 0.01; echo \$((n+1)) >count"; done' &
done; wait; cat count`, "^15\n$")
	const nobody = "setpriv --reuid=65534 "
	c.Expect(nil, "ssi lock -s a onnode 2 "+nobody+"ssi lock -sn a onnode 3 ssi lock -n b -- echo -n all", "^all$")
	for _, args := range []string{"a onnode 2 ssi lock -n", "-s a onnode 2 " + nobody + "ssi lock -w 0", "a onnode 3 ssi lock -s -w 50ms"} {
		c.ExpectStatus(nil, "ssi lock "+args+" a echo twice", 75, "^$", `^lock: "a": another process holds the lock`+"\n$")
	}
	c.ExpectStatus(nil, "ssi lock a sh -c 'exit 3'", 3, "^$", "^$")
	c.ExpectStatus(nil, "ssi lock a sh -c 'kill -9 $$'", 137, "^$", "^$")
	c.ExpectStatus(nil, "ssi lock a no-such-program", 127, "^$", "^[^\n]*no-such-program[^\n]*\n$")
	for _, args := range []string{"a", "a --", "'' true", "-w -1s a true", "-w soon a true", "-n -w 1s a true"} {
		c.ExpectStatus(nil, "ssi lock "+args, 2, "^$", "^lock: ")
	}
	c.MustFail(1, 1, []string{"locks need a root that all nodes share"}, "ssi", "lock", "a", "true") // beneath CFS

	c.StartJob(3, "holder", "ssi lock held sh -c 'kill -9 $PPID; echo alone; exec sleep 1000'")
	c.WaitOutput(3, "cat /run/holder", "alone")
	c.ExpectStatus(nil, "ssi lock -n held true", 75, "^$", "holds the lock")
}

// turns repeatedly takes an ssi or etcd lock, and prints the times of acquisition and release. The messages follow
// etcd's rpc.proto and v3lock.proto; the lease ID is the node number.
const turns = `import fcntl, os, struct, sys, time
node = int(sys.argv[2])
if sys.argv[1] == "etcd":
    import grpc
    method = grpc.insecure_channel("127.0.0.1:2379", [("grpc.enable_http_proxy", 0)]).unary_unary
    method("/etcdserverpb.Lease/LeaseGrant")(bytes([8, 120, 16, node]))
    take, give = method("/v3lockpb.Lock/Lock"), method("/v3lockpb.Lock/Unlock")
    def lock(): take(b"\n\1k\x10%c" % node)
    def unlock(): give(b"\n\3k/%d" % node)
else:
    f = os.open("/var/lib/ssi-nodes/locks", os.O_WRONLY)
    take, give = (struct.pack("hhqqi4x", kind, 0, 1, 1, 0) for kind in (fcntl.F_WRLCK, fcntl.F_UNLCK))
    def lock(): fcntl.fcntl(f, fcntl.F_OFD_SETLKW, take)
    def unlock(): fcntl.fcntl(f, fcntl.F_OFD_SETLKW, give)
times = []
for _ in range(300):
    lock()
    got = time.time_ns()
    time.sleep(0.01) # for the other to wait
    times.append((got, time.time_ns()))
    unlock()
    time.sleep(0.003)
for got, end in times: print(got, end, node)
`

// handOffs prints the time from a lock's release to its acquisition on another node.
const handOffs = "cat >/srv/turns.py <<'END'\n" + turns + `END
measure() {
	what=$1; shift
	onnode -n 2 "$@" 2 >/tmp/turns2 & onnode -n 3 "$@" 3 >/tmp/turns3; wait $!
	sort -n /tmp/turns? | awk '$3 != who && NR > 1 { print ($1 - end) / 1000 } { end = $2; who = $3 }' | sort -n |
		awk -v what="$what" '{ t[NR] = $1 }
			END { printf "%s: median %.0f µs, p90 %.0f µs, of %d\n", what, t[int(NR / 2)], t[int(NR * 0.9)], NR }'
}
for who in ssi etcd; do measure "the lock of $who" /usr/bin/python3 /srv/turns.py $who; done
for who in ssi etcdctl; do measure "$who lock, from one bash to the next" bash -ec 'for i in {1..50}; do
	$0 lock a -- bash -c "a=\${EPOCHREALTIME/./}; sleep 0.08; echo \${a}000 \${EPOCHREALTIME/./}000 $1"; done' $who; done`

// TestLockTimes measures lock hand-off between two clients of a third node, compared with a three-node etcd whose log
// is in memory. It also measures how long a dead node's lock stays held.
func TestLockTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; `make bench-takeover` runs it")
	}
	etcd := testkit.Program(t, "etcd")
	c := harness.StartCFS(t, 4)
	peer := func(n id.Node) string { return "http://" + lab.Addr(n) + ":2380" }
	for n := id.Node(1); n <= 3; n++ {
		c.StartJob(n, "etcd", fmt.Sprintf("mkdir /run/e; mount -t tmpfs e /run/e; exec %s --name %d --data-dir /run/e/data "+
			"--listen-peer-urls %s --initial-advertise-peer-urls %[3]s --initial-cluster 1=%s,2=%s,3=%s",
			etcd, n, peer(n), peer(1), peer(2), peer(3)))
	}
	for n := id.Node(2); n <= 3; n++ {
		c.WaitOutput(n, "ssi lock -n a etcdctl lock a echo free", "free")
	}
	t.Log("\n" + c.Script(1, handOffs))
	t.Log("from the first transition of a dead node until the next command runs with its lock:",
		c.MeasureStalls("ssi lock a sh -c 'echo holds; exec sleep 1000'", "ssi lock a date -u +%FT%T.%NZ"))
}
