package migrate_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// withSockets returns a prelude that runs sockets.py against node 3, using harness.DialogPrelude. Its function visit
// prints the program's reply to a client on a given node.
func withSockets(c *harness.Cluster) string {
	c.Install("echo.py", "sockets.py")
	for _, n := range []id.Node{1, 3} {
		c.Expect(nil, fmt.Sprintf("onnode %d sh -c 'setsid /usr/bin/python3 /srv/echo.py </dev/null >/tmp/echo 2>&1 & "+
			"until [ -s /tmp/echo ]; do sleep 0.01; done; cat /tmp/echo'", n), "^listens\n$")
	}
	return harness.DialogPrelude + fmt.Sprintf(`mkfifo $D/5 $D/6; cat <$D/5 >$D/6 &
run sh -c "exec /usr/bin/python3 /srv/sockets.py %s 5>$D/5 6<$D/6"
visit() { onnode $1 /usr/bin/python3 -Sc "import _socket as s
for kind in s.SOCK_STREAM, s.SOCK_DGRAM:
    c = s.socket(type=kind); c.connect(('%s', 4711)); c.send(b'hello'); print(c.recv(99).decode())"; }
`, lab.Addr(3), lab.Addr(1))
}

// TestMovedSockets: connections stay up under traffic, and listeners at their address, wherever their process goes.
func TestMovedSockets(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	sockets, greeted := withSockets(c), "hello from ::ffff:"+lab.Addr(3)+"\nhello\n"
	c.Expect(nil, sockets+"ask; migrate -n 2 $P >/dev/null; ask; visit 3; end", "^ok\nok\n"+greeted+"status 42\n$")
	c.Expect(nil, sockets+"ask; for n in 2 3 2 1 3; do migrate $n $P >/dev/null; ask; visit 3; done; end",
		"^ok\n(ok\n"+greeted+"){5}status 42\n$")
	c.WaitMatch(1, "/usr/bin/python3 -c 'import socket; socket.create_server((\"\", 4711))'", "^$") // its port is free again
}

// TestMovedWaits: a wait ends on time, however often its process moves meanwhile.
func TestMovedWaits(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "limits.c")
	c.Expect(nil, harness.DialogPrelude+`run /srv/limits 4; (read -r line <&4; echo $line; : >$D/over) &
until [ -e $D/over ]; do for how in "-n 2" 2 1; do sleep 0.2; migrate $how $P >/dev/null; done; done; end`, "^on time\nstatus 0\n$")
}

// TestServedFiles: node-local files stay usable after a migration, and are opened directly again when the process
// returns.
func TestServedFiles(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	const user = `/usr/bin/python3 -uc '
import os, sys
own, log = open("own", "w+b", 0), open("log", "ab", 0)
for line in sys.stdin:
    try: print(eval(line))
    except OSError as e: print(e.strerror)
' `
	c.Expect([]string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}, harness.DialogPrelude+`exec 5>shared; run `+user+`; ask 'own.write(b"ab")'
for n in 2 3 1 2; do migrate $n $P >/dev/null; printf - >&5; printf - >>log
ask "own.write(b'$n'), log.write(b'$n'), os.write(5, b'$n'), os.fstat(3).st_size, os.pread(3, 9, 1), os.readlink('/proc/self/fd/3')"; done
ask 'own.write(b"x" * 999999), own.seek(3), len(own.read()), own.truncate(5), os.fsync(3), os.fstat(3).st_uid'; ask 'os.lockf(3, 1, 0)'
ask 'own.seek(0), open("/tmp/there", "w").write("") or os.open("/tmp/there", os.O_RDWR)'; migrate 1 $P >/dev/null; ask 'own.read(), os.write(6, b"far")'
end; cat log shared; onnode 2 cat /tmp/there`, `^2
\(1, 1, 1, 3, b'b2', '/ssi-served-file'\)
\(1, 1, 1, 4, b'b23', '/ssi-served-file'\)
\(1, 1, 1, 5, b'b231', '/tmp/own'\)
\(1, 1, 1, 6, b'b2312', '/ssi-served-file'\)
\(999999, 3, 1000002, 5, None, 65534\)
No locks available
\(0, 6\)
\(b'ab231', 3\)
status 0
-2-3-1-2-2-3-1-2far$`)
	for n := id.Node(1); n <= 3; n++ {
		testkit.Eventually(t, "rexecd has closed them", func() bool {
			return !regexp.MustCompile("/tmp/|fuse").MatchString(c.Must(n, "sh", "-c", "ls -l /proc/$(pgrep -P 1 -xf 'ssi rexecd')/fd/; true"))
		})
	}
}

// tours returns the routes of a self-checking process: no migration, one migration, and a round of all nodes.
func tours() []string {
	if testing.Short() {
		return []string{"2 3 1"}
	}
	return []string{"", "2", "2 3 2 1 3 1"}
}

// TestCarriedFiles: pidfds, and descriptors in flight in sockets, survive migration.
func TestCarriedFiles(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "carried.py", "parent.py")
	for _, tour := range tours() {
		c.Expect(nil, harness.DialogPrelude+`other=$(onnode 3 sh -c 'setsid sleep 600 </dev/null >/dev/null 2>&1 & echo $!')
run /usr/bin/python3 /srv/carried.py $other; ask; migrate -n 2 $P >/dev/null; for n in `+tour+`; do migrate $n $P >/dev/null; ask; done; end`,
			"^(ok\n)+status 42\n$")
	}
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 /srv/carried.py; pid=$P; ask
for i in 1 2; do ssi checkpoint -k $pid img || exit; wait $P 2>/dev/null; run ssi restart img; ask; done; end`, "^(ok\n){3}status 42\n$")
	// The pidfd refers to a child that migrated to the target first.
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import os, signal
child = os.pidfd_open(os.fork() or (os.closerange(0, 3), signal.pause())); print(input()); input()
signal.pidfd_send_signal(child, 15); print(os.waitid(os.P_PIDFD, child, os.WEXITED).si_status)'; ask a
migrate 2 $(pgrep -P $P) >/dev/null; migrate 2 $P >/dev/null; ask; end`,
		"^a\n15\nstatus 0\n$")
	// The parent leaves a child on each node that it visits. Its pidfds reach them all, even a child that follows it
	// and then migrates again.
	const parent = harness.DialogPrelude + `run setsid /usr/bin/python3 /srv/parent.py; ask; first=$(pgrep -oP $P)
over() { end; while pgrep -s $P -r R,S,T >/dev/null; do sleep 0.01; done; }
`
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	for _, tour := range tours() {
		c.Expect(nobody, parent+`migrate -n 2 $P >/dev/null; for n in `+tour+`; do migrate $n $P >/dev/null; ask; done; over`,
			"^(ok\n)+status 42\n$")
	}
	c.Expect(nil, parent+`for how in "2 $P" "2 $first" "3 $first"; do migrate $how >/dev/null; ask; done; over`, "^(ok\n){4}status 42\n$")
}

// TestSharedOffsets: each byte of a file goes to one of the processes that read it, wherever they are.
func TestSharedOffsets(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	for _, tour := range tours() {
		c.Expect(nil, harness.DialogPrelude+`seq -w 99 >/srv/lines; printf %0200d 0 >both; exec 5</srv/lines 6<>both
run sh -c 'exec /usr/bin/python3 -uc "import os
for _ in open(7): os.write(6, b\"b\"); print(os.read(0, 3).decode().strip())" 7<&0 <&5'
turn() { ask; read -r line <&5; echo $line; printf a >&6; }
{ turn; for n in `+tour+`; do migrate $n $P >/dev/null; turn; done; cat <&5; } >got; end; cmp got /srv/lines; tr -d 0 <both`,
			fmt.Sprintf("^status 0\n(ba){%d}$", 1+len(strings.Fields(tour))))
	}
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import os, signal
lines = os.open("/srv/lines", 0); signal.pthread_sigmask(0, [10])
if not (child := os.fork()): signal.sigwait([10]); os.read(lines, 3); os._exit(0)
print(input()); input(); os.kill(child, 10); os.wait(); print(os.read(lines, 2))'; ask a; migrate 2 $P >/dev/null; ask; end`, "^a\nb'02'\nstatus 0\n$")
}

// TestNamedSockets: new and waiting clients reach a server by its unix(7) addresses wherever it migrates.
func TestNamedSockets(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "named.py")
	for _, tour := range tours() {
		c.Expect(nil, harness.DialogPrelude+`rm -rf n; run /usr/bin/python3 /srv/named.py serve; read -r _ <&4
mkfifo $D/5 $D/6; /usr/bin/python3 /srv/named.py ask <$D/5 >$D/6 3>&- & C=$!; exec 5>$D/5 6<$D/6; read -r _ <&6
both() { ask; echo >&5; read -r line <&6; echo $line; }; migrate -n 2 $P >/dev/null
for n in `+tour+`; do migrate $n $P >/dev/null; both; done; migrate -n 3 $P >/dev/null; both; exec 5>&-; wait $C; echo $?; end
while grep -q '@packets\|datagrams' /proc/net/unix; do sleep 0.01; done`, "^(ok\n)+42\nstatus 42\n$")
	}
	// A pending connection on the process's node prevents the migration, and is not lost.
	c.ExpectStatus(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import select, socket
l = socket.socket(1); l.bind("waits"); l.listen(); print(input()); select.select([l], [], []); print(input()); input(); print(l.accept()[0].recv(9))'
ask a; migrate 2 $P >/dev/null; /usr/bin/python3 -Sc 'import _socket as s; c = s.socket(1); c.connect("waits"); c.send(b"early")'
ask b; migrate 3 $P; ask; end`, 0, "^a\nb\nb'early'\nstatus 0\n$", "connections are waiting to be accepted")
}

// TestRelayedPipes: small writes stay atomic among those of a process that has not migrated, and packet boundaries are
// preserved.
func TestRelayedPipes(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "pipes.py")
	for _, tour := range tours() {
		c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 /srv/pipes.py; ask; for n in `+tour+`; do migrate $n $P >/dev/null; ask; done; end`,
			"^(ok\n)+whole\nstatus 42\n$")
	}
}

// TestRelayLosses: relays, served files and listeners outlive the node daemons and the network. When their owner dies
// they fail, and do not hang.
func TestRelayLosses(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = "/" })
	c.Install("echo.py", "losses.py")
	c.Expect(nil, `onnode 3 sh <<'EOF'
cd /tmp; mkfifo 5 6; { setsid -f /usr/bin/python3 /srv/echo.py >echo
until [ -s echo ]; do sleep 0.01; done; setsid -f sh -c 'exec cat <5 >6'; setsid -f sh -c 'exec /usr/bin/python3 /srv/losses.py 5>5 6<6'
} </dev/null >/dev/null 2>&1; until [ -s pid ]; do sleep 0.01; done; migrate 2 $(cat pid)
EOF`, "has moved")
	said := ""
	use := func(want string, meanwhile func()) {
		t.Helper()
		c.Must(2, "sh", "-c", "touch /tmp/go; while [ -e /tmp/go ]; do sleep 0.01; done")
		meanwhile()
		said += want + "\n"
		c.WaitMatch(2, "cat /tmp/said", "^"+said+"$")
	}
	connect := func() {
		c.WaitMatch(3, `/usr/bin/python3 -Sc "import _socket as s; c = s.socket(1); c.connect('/tmp/listener'); c.send(b'a'); print(c.recv(9))"`, "^b'a'\n$")
	}
	c.KillDaemon(3, "node")
	use("b'pipe', b'unix', b'x'", connect)
	c.KillDaemon(2, "node")
	use("b'pipe', b'unix', b'xx'", connect)
	testkit.Must(t, c.Cut(c.Context(), 2, 3, false))
	use("b'pipe', b'unix', b'xxx'", func() { testkit.Must(t, c.Heal(c.Context(), 0, 0)); connect() })
	testkit.Must(t, c.Crash(c.Context(), 3))
	// As on one machine, a socket is reset if its peer closes with unread data.
	use("(Broken pipe|b''), (Broken pipe|b''|Connection reset by peer), Input/output error", func() {})
}

// TestScriptOnSharedInput: bash does not lose the rest of a script that it reads from its standard input.
func TestScriptOnSharedInput(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	for _, tc := range []struct{ command, want string }{
		{"bash <script", "bash reads its commands\n1"},
		{"bash -eo pipefail -s x <script", "bash reads its commands\n1"},
		{"bash script </etc/passwd", "2"},
		{"bash -c '. ./script' </etc/passwd", "2"},
	} {
		c.Expect(nil, harness.DialogPrelude+`cd $(mktemp -dp /srv)
printf '%s\n' 'sh -c "echo \$\$ >child; exec sleep 600" || :' 'sh -c "echo second"' 'echo third' >script
`+tc.command+` 2>/dev/null & P=$!
until [ -s child ]; do sleep 0.01; done; asleep $(cat child)
migrate 2 $P 2>&1 | grep -o 'bash reads its commands'; where_pid $P; kill $(cat child); wait $P`,
			"^"+tc.want+"\nsecond\nthird\n$")
	}
	c.Expect(nil, harness.DialogPrelude+`cd $(mktemp -dp /srv)
printf '%s\n' 'sh -c "echo \$\$ >child; exec sleep 600" || :' 'sh -c "echo second >>out"' 'echo third >>out' \
	'echo >ended' >script
setsid -f sh -c 'echo $$ >pid; exec bash' <script >/dev/null 2>&1
until [ -s child ]; do sleep 0.01; done; asleep $(cat child)
migrate -j 2 $(cat pid) >/dev/null; kill $(cat child); until [ -s ended ]; do sleep 0.01; done; cat out`,
		"^second\nthird\n$")
}
