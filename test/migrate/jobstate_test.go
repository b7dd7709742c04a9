package migrate_test

import (
	"os"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestJobState: a job keeps the state of testdata/jobstate.py. It starts on the server of the root, which has its own
// descriptors for the job's FIFOs. A dry run leaves a half-closed connection with a send window of 0. An unlinked FIFO
// that another node writes to cannot be copied.
func TestJobState(t *testing.T) {
	t.Parallel()
	program, err := os.ReadFile("testdata/jobstate.py")
	testkit.Must(t, err)
	c := harness.StartCFS(t, 3)
	c.Script(1, "cat >/srv/jobstate.py <<'END'\n"+string(program)+"END")
	c.Expect(nil, `cd /srv; mkfifo dialog; setsid -f /usr/bin/python3 jobstate.py </dev/null >log 2>&1
pid=$(cat dialog); check() { kill -USR1 $pid; cat dialog; }; check
for node in 2 3 1; do
	{ migrate --dry-run -j $node $pid; migrate -j $node $pid; } >/dev/null; where_pid $pid; check
done; cat log`, "^ok\n2\nok\n3\nok\n1\nok\n$")
	c.Expect(nil, `cd /srv; mkfifo far ready go
setsid -f sh -c 'echo $$ >ready; exec cat far >got' </dev/null >/dev/null 2>&1; pid=$(cat ready)
onnode 3 sh -c 'exec 5>far; rm far; echo >ready; cat go >&5' </dev/null & cat ready >/dev/null
migrate -j 2 $pid 2>&1 | grep -o 'shared with process'; echo late >go; wait
until test -s got; do sleep 0.01; done; cat got`, "^shared with process\nlate\n$")
}

// TestJobKeepsLogging: a job that uses syslog(3) needs no relay. Its messages go to the log of its current node.
func TestJobKeepsLogging(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	for _, n := range harness.FirstNodes(2) {
		c.StartJob(n, "log", `exec /usr/bin/python3 -Suc 'import os, socket
s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); s.bind("/dev/log"); os.chmod("/dev/log", 0o666); print("ready")
while True: print(s.recv(999).decode())'`)
		c.WaitOutput(n, "cat /run/log", "ready")
	}
	c.Script(1, `cd /srv; mkfifo dialog; setsid -f /usr/bin/python3 -Sc 'import os, signal, syslog
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]); syslog.syslog("first")
print(os.getpid(), file=open("dialog", "w"), flush=True)
signal.sigwait([signal.SIGUSR1]); syslog.syslog("second")' </dev/null >/dev/null 2>&1; cat dialog >pid`)
	c.ExpectStatus(nil, "migrate -j 3 $(cat /srv/pid)", 1, "^$", "connect to /dev/log: no such file")
	c.Script(1, "migrate -j 2 $(cat /srv/pid); kill -USR1 $(cat /srv/pid)")
	c.WaitOutput(1, "cat /run/log", "first")
	c.WaitOutput(2, "cat /run/log", "second")
}

// TestSlowServerMigrates: a migration waits for a server that is working through its queue of connections.
func TestSlowServerMigrates(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(1, `cd /srv; mkfifo dialog; cat >server.py <<'END'
import os, signal, socket, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
listener = socket.create_server(("127.0.0.1", 0))
clients = [socket.create_connection(listener.getsockname()) for _ in range(6)]
with open("dialog", "w") as f: print(os.getpid(), file=f)
for _ in clients:
    time.sleep(0.8); listener.accept()[0].sendall(b"x")
signal.sigwait([signal.SIGUSR1])
with open("dialog", "w") as f: print({c.recv(1) for c in clients}, file=f)
END`)
	c.Expect(nil, `cd /srv; setsid -f /usr/bin/python3 -S server.py </dev/null >/dev/null 2>&1
pid=$(cat dialog); migrate -j 2 $pid >/dev/null; where_pid $pid; kill -USR1 $pid; cat dialog`, "^2\n{b'x'}\n$")
}

// TestUnreachableWorkingDirectory: a process keeps a working directory on CFS that its user cannot reach by name.
func TestUnreachableWorkingDirectory(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(1, "mkdir -m 700 /srv/private; mkdir -m 777 /srv/private/work; mkfifo -m 666 /srv/dialog")
	for _, option := range []string{"", "-j"} {
		c.Expect(nil, `cd /srv/private/work; setsid -f /usr/bin/python3 -ISc 'import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]); os.setgroups([]); os.setgid(65534); os.setuid(65534)
with open("/srv/dialog", "w") as f: print(os.getpid(), file=f)
signal.sigwait([signal.SIGUSR1]); open("made", "w"); open("/srv/dialog", "w")' </dev/null >/dev/null 2>&1
pid=$(cat /srv/dialog)
for node in 2 3 1; do migrate `+option+` $node $pid >/dev/null; where_pid $pid; done
kill -USR1 $pid; cat /srv/dialog; rm -v made`, "^2\n3\n1\nremoved 'made'\n$")
	}
}

// TestTransfersContinue: a blocking write, or a receive with MSG_WAITALL, that a freeze interrupts is completed.
func TestTransfersContinue(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Install("transfers.py")
	c.Script(1, "mkfifo /srv/dialog")
	for _, freeze := range []string{
		"migrate --dry-run -j 2 $pid",
		"for node in 2 3 1; do migrate -j $node $pid; done",
		"migrate --memory post -j 2 $pid",
		"ssi checkpoint --job --kill $pid image; onnode 2 ssi restart image </dev/null >>log 2>&1 &\n" +
			`until [ "$(where_pid $pid 2>&1)" = 2 ]; do sleep 0.05; done`,
	} {
		c.Expect(nil, `cd /srv; setsid -f /usr/bin/python3 transfers.py </dev/null >log 2>&1; pid=$(cat dialog)
{ `+freeze+`; } >/dev/null; kill -USR1 $pid; cat dialog log`, "^ok\n$")
	}
}

// TestArrivalsLeaveHoldersAlone: the cost of an arriving process does not grow with the number of holders on the node.
func TestArrivalsLeaveHoldersAlone(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(1, `setsid -f sh -c 'echo $$ >/srv/held; exec sleep 9040' </dev/null >/dev/null 2>&1`)
	c.Script(2, `setsid -f sh -c 'echo $$ >/srv/job; for i in $(seq 40); do sleep 9041 & done; wait' </dev/null >/dev/null 2>&1`)
	c.WaitProcesses(1, "sleep 9040", 1)
	c.WaitProcesses(2, "sleep 9041", 40)
	// rexecd also checks a holder every two seconds.
	c.Expect(nil, `held=$(cat /srv/held); migrate -j 2 $held >/dev/null
sleeps() { ssi localview awk '/^voluntary/ { print $2 }' /proc/$held/status; }
began=$(date +%s) before=$(sleeps); migrate -j 1 $(cat /srv/job) >/dev/null
woken=$(($(sleeps) - before)); [ $woken -lt $((40 + 5 * ($(date +%s) - began))) ] || echo $woken`, "^$")
}

// TestSharerIsTraced: a process cannot leave shared memory behind while a debugger traces its other user. An earlier
// check that has succeeded does not count.
func TestSharerIsTraced(t *testing.T) {
	t.Parallel()
	testkit.Program(t, "strace")
	c := harness.StartOneRoot(t, 2)
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import ctypes, os, signal
c = ctypes.CDLL(None); c.shmat(c.shmget(0, 4096, 0o600), None, 0); input()
if not (child := os.fork()): os.closerange(0, 3); signal.pause()
print(child); input(); os.kill(child, 9)'
child=$(ask); migrate -n 2 $P >/dev/null
strace -qqo /dev/null -p $child 3>&- 4<&- & while grep -q 'TracerPid:.0' /proc/$child/status; do :; done
migrate 2 $P 2>&1; echo >&3; end`, "^migrate: .*shares the memory and is being traced.*\nstatus 0\n$")
}
