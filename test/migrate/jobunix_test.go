package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// TestJobTakesUnixSockets: a job keeps the sockets of testdata/jobunix.py, with node-local names and with names on
// CFS. A dry run changes nothing, and the source keeps no names.
func TestJobTakesUnixSockets(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Install("jobunix.py")
	c.Script(1, "mkfifo -m 666 /srv/dialog")
	for _, directory := range []string{"/run/job", "/srv/job"} {
		c.Expect(nil, `cd /srv; setsid -f /usr/bin/python3 -S jobunix.py `+directory+` </dev/null >/dev/null 2>&1
set -e; pid=$(cat dialog); check() { kill -USR1 $pid; cat dialog; }; check
migrate --dry-run -j 2 $pid >/dev/null; check
for node in 2 3 1 2; do migrate -j $node $pid >/dev/null; where_pid $pid; check; done
for node in 3 2; do migrate -j $node $pid >/dev/null; done; check`, "^ok\nok\n2\nok\n3\nok\n1\nok\n2\nok\nok\n$")
	}
	c.WaitMatch(3, "ls -A /run/job | wc -l", `^0\n$`)
}

// TestJobSocketHasOtherUsers: a job is refused, and keeps its datagrams, while another process could lose contact with
// its socket. A datagram that is sent with success during the migration arrives once, and in order.
func TestJobSocketHasOtherUsers(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Install("jobsenders.py")
	c.Expect(nil, "cd /srv; mkfifo dialog; /usr/bin/python3 -S jobsenders.py", "^ok\n$")
}

// TestPendingDataIsRefused: a large write to a connection that is not accepted yet cannot be read, and stays where it
// is.
func TestPendingDataIsRefused(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(1, `cd /srv; mkfifo dialog; setsid -f /usr/bin/python3 -Sc 'import os, signal, socket
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
listener, client = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
listener.bind("/run/listener"); listener.listen(); client.connect("/run/listener"); client.send(b"early" * 9999)
print(os.getpid(), file=open("dialog", "w"), flush=True); signal.sigwait([signal.SIGUSR1])
print(listener.accept()[0].recv(5), file=open("dialog", "w"), flush=True)' </dev/null >/dev/null 2>&1; cat dialog >pid`)
	c.ExpectStatus(nil, "migrate -j 2 $(cat /srv/pid)", 1, "^$", "has sent data, and its connection is not accepted")
	c.Expect(nil, "kill -USR1 $(cat /srv/pid); cat /srv/dialog", "^b'early'\n$")
}

// TestEmptyDatagramIsNotLost: MSG_PEEK shows an empty datagram only once. A pair keeps it even if the program or a dry
// run has peeked at it.
func TestEmptyDatagramIsNotLost(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(1, `cd /srv; mkfifo dialog; setsid -f /usr/bin/python3 -Sc 'import os, signal, socket
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
a, b = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM); [a.send(data) for data in (b"", b"1", b"", b"2")]
b.recv(9, socket.MSG_PEEK)
said = os.getpid()
while True:
    with open("dialog", "w") as f: print(said, file=f)
    signal.sigwait([signal.SIGUSR1]); said = list(iter(lambda: b.recv(9), b"2"))' </dev/null >/dev/null 2>&1
cat dialog >pid; migrate -j 2 $(cat pid); migrate --dry-run -j 1 $(cat pid)`)
	c.Expect(nil, "cd /srv; migrate -j 1 $(cat pid) >/dev/null && kill -USR1 $(cat pid) && cat dialog",
		`^\[b'', b'1', b''\]\n$`)
}
