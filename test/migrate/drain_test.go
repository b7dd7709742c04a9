package migrate_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// roundJobs starts jobs that work until /srv/w/go exists, and then write their results to /srv/w/*.out.
const roundJobs = `cd /srv/w; export HOME=/srv/w SHELL=/bin/sh
job() { name=$1; shift; setsid -f "$@" </dev/null >$name.out 2>&1; }
printf 'all: a b\na b:\n\t@until test -e go; do sleep 0.1; done; touch $@.made\n' >Makefile
tmux new -d 'bash --norc'
tmux send 'sh -c "kill -STOP \$\$; echo continued >stopped.out"' Enter 'make -j2; echo $? >make.out; fg' Enter
job xz sh -c 'i=0; until test -e go; do echo $((i=i+1)); sleep 0.1; done | xz | xz -d | awk "\$1 != NR { print } END { print \"in order\" }"'
job sort sh -c '{ seq 200000; until test -e go; do sleep 0.1; done; } | sort -nr -S 100k | sed -n "1p;\$="'
job pool /usr/bin/python3 -c 'import multiprocessing, os, time
with multiprocessing.Pool(2) as pool:
    open("pool.ready", "w").close()
    while not os.path.exists("go"):
        assert pool.map(abs, range(-9, 0)) == list(range(9, 0, -1)); time.sleep(0.1)
print("right")'
job loopback /usr/bin/python3 -c 'import os, socket, time
listener = socket.create_server(("127.0.0.1", 0)); c = socket.create_connection(listener.getsockname())
s = listener.accept()[0]; os.mkfifo("fifo"); fifo = os.open("fifo", os.O_RDWR); os.write(fifo, b"right")
if os.fork() == 0:
    c.close()
    while b := s.recv(1): s.send(b)
    os._exit(0)
while not os.path.exists("go"):
    c.send(b"x"); assert c.recv(1) == b"x"; time.sleep(0.1)
socket.create_connection(listener.getsockname()); c.close(); print(os.read(fifo, 9).decode(), os.wait()[1])'`

// roundProcesses lists the lasting processes of roundJobs, and roundNames are their names.
const (
	roundProcesses = `ps -u 65534 -o pid=,sid=,pgid=,comm= | grep -E 'tmux|bash|make|xz|awk|python3|sort' | sort`
	roundNames     = "awk bash make python3 python3 python3 python3 python3 sort tmux: xz xz"
)

// roundOutput prints roundResults when roundJobs have finished.
const (
	roundOutput  = "cd /srv/w; echo $(cat loopback.out make.out pool.out sort.out stopped.out xz.out) *.made"
	roundResults = "right 0 0 right 200000 200000 continued in order a.made b.made"
)

// waitRebooted waits until a node has joined the cluster for the second time.
func waitRebooted(c *harness.Cluster, n int) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("node %d has rebooted", n), func() bool {
		return strings.Contains(c.ConsoleLog(n), fmt.Sprintf("node=%d from=DOWN to=COMINGUP", n))
	})
}

// TestRollingReboot: the jobs of an ordinary user keep their PIDs and results while all nodes reboot, including the
// one where the command was typed.
func TestRollingReboot(t *testing.T) {
	t.Parallel()
	testkit.Program(t, "tmux")
	c := harness.StartCFS(t, 3)
	c.Script(1, "mkdir -m 777 /srv/w")
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	if got := c.RunLogin(2, "", "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "sh", "-ec", roundJobs); got.Status != 0 {
		t.Fatalf("%+v", got)
	}
	c.WaitMatch(2, "cd /srv/w; echo pool.ready*; pgrep -c -r T -u 65534", `^pool.ready\n1\n$`)
	c.WaitMatch(2, roundProcesses+" | tee /srv/before | awk '{ print $4 }' | sort | xargs", "^"+roundNames+"\n$")
	before := c.Script(2, "cat /srv/before")

	c.StartJob(3, "round", "ssi reboot --rolling")
	for n := range 3 {
		waitRebooted(c, n+1)
	}
	c.WaitMatch(1, "clreg get "+api.KeyRound, "All 3 nodes have rebooted")
	c.ExpectEqual("the processes", c.Script(2, "localview "+roundProcesses), before)
	c.Script(3, "touch /srv/w/go")
	c.WaitMatch(1, roundOutput, "^"+roundResults+"\n$")
}

// TestJobsOutliveTheirHome: adopted processes can be found and signalled from their home node after it has rebooted,
// and after crashes of the daemons.
func TestJobsOutliveTheirHome(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(2, `cd /srv; for name in 1 2; do
	setsid -f sh -c "trap 'echo signal >>signals' USR1; echo \$\$ >pid$name; while :; do sleep 9876$name & wait; done"
done </dev/null >/dev/null 2>&1`)
	c.WaitProcesses(2, "sleep 98761", 1)
	c.WaitProcesses(2, "sleep 98762", 1)
	first, second := c.Script(2, "cat /srv/pid1"), c.Script(2, "cat /srv/pid2")
	c.Expect(nil, "ssi drain -n 2; where_pid "+first, `^(Job .* could move .*\n){2}Node 2 could be drained.\n2\n$`)
	c.Expect(nil, "ssi drain 2", `^(Job \d+ \("sh", 2 processes\) has moved from node 2 .*\n){2}Node 2 is drained.\n$`)
	c.Script(1, "clusternode_shutdown -r -N 2")
	waitRebooted(c, 2)
	c.WaitOutput(1, "cluster history | tail -1", "ssi drain")
	c.WaitConsoleOutput(2, "ls /run/ssi", "\nroot\n")
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.WaitMatch(2, "where_pid "+first, "^[13]\n$")
	host, _ := id.ParseNode(c.Script(1, "where_pid "+first))

	for i, crash := range []func(){func() {}, func() { c.KillDaemon(2, "rexecd") }, func() { c.KillNodeDaemon(2) },
		func() { c.KillDaemon(host, "rexecd") }, func() { c.Must(2, "migrate", (4 - host).String(), first) }} {
		crash()
		c.Script(2, "kill -USR1 "+first)
		c.WaitOutput(2, "cat /srv/signals", strings.TrimSpace(strings.Repeat("signal\n", i+1)))
	}
	c.Script(2, "kill -KILL "+second)
	// Its child keeps its ID in use, as that of a session.
	c.WaitMatch(2, "localview ps -e -o sid=,comm=", `(?m)^ *`+second+` ssi-standin$`)
	for _, n := range []id.Node{1, 2} {
		c.WaitMatch(n, "kill -0 "+second+" 2>&1; true", "No such process")
	}

	c.Expect(nil, "ssi undrain 2; where_pid "+first, `Node 2 takes work again.\n2\n$`)
	c.WaitMatch(2, "localview pgrep -xc ssi-surrogate; true", "^0\n$")
}

// TestJobLeavesItsParent: a parent that stays gets the exit status of a job.
func TestJobLeavesItsParent(t *testing.T) {
	t.Parallel()
	harness.StartCFS(t, 2).Expect(nil, `cd /srv; mkfifo ready
setsid sh -c 'trap "exit 7" USR1; echo >ready; while :; do sleep 0.1; done' </dev/null >/dev/null 2>&1 &
cat ready >/dev/null; migrate -j 2 $! >/dev/null; where_pid $!; kill -USR1 $!; wait $!; echo $?`, "^2\n7\n$")
}

// TestSharedConnection: a member of a group does not run before another has started the socket that they share.
// Until then the socket is in repair mode, and recv fails with EPERM.
func TestSharedConnection(t *testing.T) {
	t.Parallel()
	harness.StartCFS(t, 3).Expect(nil, `cd /srv; mkfifo ready
setsid -f /usr/bin/python3 -c 'import os, socket, time
listener = socket.create_server(("127.0.0.1", 0))
pairs = [(socket.create_connection(listener.getsockname()), listener.accept()[0]) for _ in range(50)]
c, s = pairs[-1]
if os.fork() == 0:
    s.recv(1); os._exit(0)
with open("ready", "w") as f: print(os.getpid(), file=f)
while not os.path.exists("go"): time.sleep(0.05)
c.send(b"x")
with open("ready", "w") as f: print(os.wait()[1], file=f)' </dev/null >/dev/null 2>&1
pid=$(cat ready); for node in 2 3 2 3 1 2 3 2; do migrate -j $node $pid >/dev/null; done; migrate -j 1 $pid >/dev/null
touch go; cat ready`, "^0\n$")
}
