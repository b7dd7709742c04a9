package migrate_test

import (
	"os"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestJobTakesSocketNames: the listeners of a job get their node-local names on its new node, and free them on the old
// one. Another server at such a name prevents the migration, and a file that a dead one has left does not.
func TestJobTakesSocketNames(t *testing.T) {
	t.Parallel()
	program, err := os.ReadFile("testdata/localsockets.py")
	testkit.Must(t, err)
	c := harness.StartCFS(t, 3)
	c.Script(1, "cat >/srv/localsockets.py <<'END'\n"+string(program)+"END")
	const ask = "/usr/bin/python3 /srv/localsockets.py ask"
	c.Expect(nil, `cd /srv; mkfifo -m 666 dialog
setsid -f /usr/bin/python3 localsockets.py serve </dev/null >/dev/null 2>&1; cat dialog >pid; `+ask, "^asked\n$")

	c.Expect(nil, `migrate --dry-run -j 2 $(cat /srv/pid) >/dev/null; onnode 2 test ! -e /run/app && `+ask, "^asked\n$")
	c.Expect(nil, `for node in 2 1 2; do migrate -j $node $(cat /srv/pid) >/dev/null; onnode $node `+ask+`; done`,
		"^(asked\n){3}$")
	c.WaitMatch(1, "ls -A /run/app/user | wc -l", `^0\n$`)
	c.WaitMatch(3, "ssi socket ls", `@abstract.*\s2\s`)

	c.StartJob(3, "rival", `install -d -o 4242 -g 4242 -m 750 /run/app/user
exec setpriv --reuid 4242 /usr/bin/python3 -Suc 'import signal, socket
s = socket.socket(socket.AF_UNIX); s.bind("/run/app/user/plain"); s.listen(); print("ready"); signal.pause()' rival`)
	c.WaitOutput(3, "cat /run/rival", "ready")
	c.ExpectStatus(nil, "migrate -j 3 $(cat /srv/pid)", 1, "^$", "/run/app/user/plain.*already exists")
	c.Must(3, "pkill", "-u", "4242", "-f", " rival$")
	c.WaitOutput(3, "cat /run/rival", "status")
	c.Expect(nil, "ssi drain 2 >/dev/null; migrate -j 3 $(cat /srv/pid) >/dev/null; onnode 3 "+ask, "^asked\n$")
}

// TestJobTakesOtherSockets: a job keeps the sockets of testdata/jobother.py, also after a dry run. A process that has
// given up CAP_NET_RAW gets no raw socket on another node.
func TestJobTakesOtherSockets(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Install("jobother.py")
	c.Expect(nil, `cd /srv; mkfifo -m 666 dialog; setsid -f /usr/bin/python3 -S jobother.py </dev/null >/dev/null 2>&1
set -e; cat dialog >pid; pid=$(cat pid); check() { kill -USR1 $pid; cat dialog; }
for command in "migrate --dry-run -j 2 $pid" "ssi drain 1" "ssi undrain 1"; do
	$command >/dev/null; where_pid $pid; check
done
kill -USR2 $pid; cat dialog`, "^1\nok\n2\nok\n1\nok\nok\n$")
	c.ExpectStatus(nil, "migrate -j 2 $(cat /srv/pid)", 1, "^$", "may not open such a socket on the target")
}

// TestClientStaysWithServer: a job that connects to 127.0.0.1 now and then must not reach another node's server. Root
// can then migrate the jobs from another node.
func TestClientStaysWithServer(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	for _, n := range harness.FirstNodes(2) {
		c.StartJob(n, "server", "exec /usr/bin/python3 -um http.server -b 127.0.0.1 -d /srv")
		c.WaitOutput(n, "cat /run/server", "Serving HTTP")
	}
	c.Script(2, `setsid -f sh -c 'echo $$ >/srv/pid; exec setpriv --reuid 4242 sleep 9030' </dev/null >/dev/null 2>&1`)
	c.WaitProcesses(2, "sleep 9030", 1)
	c.ExpectStatus(nil, "ssi drain 2", 1, `"sleep"\) depends on node 2: it may be a client of job`, "would be lost")
	c.Expect(nil, "p=$(cat /srv/pid); where_pid $p; migrate -j 1 $p >/dev/null; where_pid $p", "^2\n1\n$")
}

// TestClientWaitsForItsServer: a job that connects to 127.0.0.1 after its server has moved, and before it has moved
// itself, is not refused. A large job moves between the two.
func TestClientWaitsForItsServer(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	const start = `cd /srv; job() { setsid -f /usr/bin/python3 -uc "$2" </dev/null >$1 2>&1; }; job `
	c.Script(2, start+`server 'import socket
s = socket.create_server(("127.0.0.1", 8000)); print("listens")
while True: s.accept()[0].sendall(b"reply")'`)
	c.WaitOutput(2, "cat /srv/server", "listens")
	c.Script(2, start+`large 'import signal; memory = b"x" * (300 << 20); print("ready"); signal.pause()'`)
	c.WaitOutput(2, "cat /srv/large", "ready")
	c.Script(2, start+`client 'import socket, time
listeners = lambda: [f[9] for f in map(str.split, open("/proc/net/tcp")) if f[1].endswith(":1F40") and f[3] == "0A"]
node = lambda: open("/proc/self/where").read().strip()
server = listeners(); print("ready")
for _ in range(2):
    while set(server) <= set(listeners()): time.sleep(0.005)
    before = node()
    with socket.create_connection(("127.0.0.1", 8000)) as s: reply = s.recv(9).decode()
    server = listeners(); print(before, node(), reply)'`)
	c.WaitOutput(2, "cat /srv/client", "ready")
	c.Script(1, "ssi drain 2")
	c.WaitMatch(1, "cat /srv/client", "^ready\n2 1 reply\n$")
	c.Script(1, "ssi undrain 2")
	c.WaitMatch(1, "cat /srv/client", "^ready\n2 1 reply\n1 2 reply\n$")
	c.Script(1, `/usr/bin/python3 -c 'import socket; socket.create_server(("127.0.0.1", 8000))'`) // the port is free
}

// TestDaemonFollowsItsJob: a daemon that an adopted job starts has a PID of the host, but belongs to the job's home.
func TestDaemonFollowsItsJob(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(2, `cd /srv; mkfifo ask answer; setsid -f sh -c 'while read -r l <ask; do eval "$l" >answer; done' \
		</dev/null >/dev/null 2>&1`)
	const server = "/usr/bin/python3 -um http.server -b 127.0.0.1"
	c.Script(1, `ssi drain 2; cd /srv
		echo 'setsid -f sh -c "echo \$\$ >pid; exec `+server+`" >log 2>&1' >ask; cat answer`)
	c.WaitOutput(1, "cat /srv/log", "Serving HTTP")
	c.Script(1, "setsid -f sh -c 'echo $$ >/srv/own; exec sleep 9031' </dev/null >/dev/null 2>&1")
	c.WaitProcesses(1, "sleep 9031", 1)
	const check = `cd /srv; where_pid $(cat pid); where_pid $(cat own)
		echo 'bash -c ": </dev/tcp/127.0.0.1/8000"; echo $?' >ask; cat answer`
	c.Expect(nil, "ssi undrain 2 >/dev/null; "+check, "^2\n1\n0\n$")
	c.Expect(nil, "ssi undrain 1 >/dev/null; "+check, "^2\n1\n0\n$")
}

// TestScreenIsDrained: screen has its socket in /run, and can be used on the node that has adopted it.
func TestScreenIsDrained(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	const screen = "setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=/ SHELL=/bin/bash screen "
	c.Script(2, "cd /srv; mkfifo -m 666 dialog; install -d -m 1777 /run/screen; "+screen+"-dmS work </dev/null")
	const say = screen + `-S work -X stuff 'n=x\$n; echo \$n >/srv/dialog\n' && cat /srv/dialog`
	c.WaitOutput(2, screen+"-ls", "Detached")
	c.Expect(nil, "onnode 2 "+say+"; ssi drain 2 >/dev/null; "+say+"; ssi undrain 2 >/dev/null; onnode 2 "+say,
		"^x\nxx\nxxx\n$")
}
