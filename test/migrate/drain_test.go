package migrate_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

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

// TestParentSeesJobStop: a parent that stays is told when its job stops and continues, wherever the signal comes from.
func TestParentSeesJobStop(t *testing.T) {
	t.Parallel()
	harness.StartCFS(t, 2).Expect(nil, `cd /srv; /usr/bin/python3 -c 'import os, signal, subprocess as sp
job = sp.Popen(["sleep", "600"], start_new_session=True, stdin=sp.DEVNULL, stdout=sp.DEVNULL, stderr=sp.DEVNULL).pid
sp.run(f"migrate -j 2 {job} >/dev/null", shell=True, check=True)
for node, name in (1, "STOP"), (1, "CONT"), (2, "STOP"), (2, "CONT"), (2, "STOP"), (1, "TERM"):
    sp.run(f"onnode {node} kill -{name} {job}", shell=True, check=True)
    if name == "STOP": print(os.waitid(os.P_PID, job, os.WSTOPPED).si_code == os.CLD_STOPPED)
    if name == "CONT": print(os.waitid(os.P_PID, job, os.WCONTINUED).si_code == os.CLD_CONTINUED)
os.kill(job, signal.SIGCONT); print(os.waitid(os.P_PID, job, os.WEXITED).si_status)'`, "^(True\n){5}15\n$")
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

// TestScheduledShutdownDrainsAgain: users can start jobs on a node until its shutdown.
func TestScheduledShutdownDrainsAgain(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3)
	for n, job := range map[id.Node]string{2: "sleep 98762", 3: "sleep 98763 3>/run/local"} {
		c.WaitOutput(n, "findmnt -no FSTYPE /", api.KindCFS)
		c.Script(1, "clusternode_shutdown -r -N "+n.String()+" --drain +1")
		c.Script(n, "cd /; setsid -f "+job+" </dev/null >/dev/null 2>&1")
	}
	c.KillNodeDaemon(2)
	waitRebooted(c, 2)
	c.WaitOutput(1, "cluster history", `the shutdown was cancelled: Job `)
	c.WaitMatch(1, "clusternode_getstate 3; pgrep -xfc 'sleep 9876[23]'", "^UP\n2\n$")
}
