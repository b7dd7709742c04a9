package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// reaches has a script wait until the process $P runs on a node.
const reaches = `reaches() { until [ "$(where_pid $P 2>/dev/null)" = $1 ]; do sleep 0.01; done; }
`

// TestSIGMIGRATE: the signal migrates a process that does not handle it, and never terminates a process.
func TestSIGMIGRATE(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 3)
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	const sleeper = harness.DialogPrelude + reaches + "run cat; ask a; "
	c.Expect(nobody, sleeper+`/bin/kill -16 -q 2 $P; reaches 2; onnode 3 /bin/kill -16 -q 3 $P; reaches 3
/bin/kill -16 -q 0 $P; reaches 1; for i in 1 2 3 4 5 6; do kill -16 $P; done; ask b; end`, "^a\nb\nstatus 0\n$")
	c.Expect(nil, harness.DialogPrelude+reaches+`run onnode 2 cat; ask a; /bin/kill -16 -q 3 $P; reaches 3; ask b; end`, "^a\nb\nstatus 0\n$")

	// A process that cannot migrate survives, however the signal is sent.
	const python = harness.DialogPrelude + reaches + `run setsid /usr/bin/python3 -uc 'import ctypes, os, signal as s, sys
`
	for _, send := range []string{"kill -16 $P", "kill -16 -$P", "onnode 2 /bin/kill -16 -- -$P", "ask raise >/dev/null",
		`/usr/bin/python3 -c "import os, signal; signal.pidfd_send_signal(os.pidfd_open($P), 16)"`,
		`/usr/bin/python3 -c "import os, signal; signal.pidfd_send_signal(os.open('/proc/$P', 0), 16)"`,
		`onnode 2 /usr/bin/python3 -c "import os, signal; signal.pidfd_send_signal(os.pidfd_open($P), 16)"`,
	} {
		c.Expect(nil, python+`os.open("/dev/ptmx", 2)
for line in sys.stdin: line == "raise\n" and s.raise_signal(16); print(line, end="")'; ask a; `+send+`; ask b; end`, "^a\nb\nstatus 0\n$")
	}
	c.Expect(nil, harness.DialogPrelude+"setsid sleep 600 </dev/null >/dev/null 2>&1 & P=$!; asleep $P; /bin/kill -16 -q 9 $P", "^$")
	c.WaitLog(1, "requested by SIGMIGRATE failed", "no such node")

	// While a process is restored on its home node, it is traced and only its real UID is its owner's. A signal from
	// that user must be accepted.
	c.Expect(nil, harness.DialogPrelude+`setpriv --ruid=65534 sleep 600 & P=$!; asleep $P; send() { setpriv --reuid=65534 /bin/kill -16 $P 2>/dev/null; echo $?; }
send; strace -qqo /dev/null -p $P & while grep -q 'TracerPid:.0' /proc/$P/status; do sleep 0.01; done; send; kill $P; wait 2>/dev/null`, "^1\n0\n$")

	// A process that handles or waits for the signal receives it.
	for _, takes := range []string{
		`s.signal(16, lambda *_: print("got")); print("a"); sys.stdin.read()`,
		`s.pthread_sigmask(0, [16]); print("a"); s.sigwait([16]); print("got")`,
		`s.pthread_sigmask(0, s.valid_signals()); print("a"); input(); 16 in s.sigpending() and print("got")`,
		`s.signal(16, s.SIG_IGN); print("a"); input(); ctypes.CDLL(None).syscall(0x5501) == 1 and print("got")`,
	} {
		c.Expect(nil, "trap '' PIPE; "+python+takes+`'; head -1 <&4; /bin/kill -16 -q 2 $P; echo >&3 2>/dev/null; end`, "^a\ngot\nstatus 0\n$")
	}
	for send, why := range map[string]string{
		"setpriv --reuid=65534 /bin/kill -16 $P":          "not permitted",
		"setpriv --reuid=65534 onnode 2 /bin/kill -16 $P": "not permitted",
		"/bin/kill -16 -q 70000 $P":                       "Invalid argument",
		"ssi kill -s 16 $P":                               "SIGMIGRATE",
	} {
		c.ExpectStatus(nil, sleeper+send+"; where_pid $P; ask b; end", 0, "^a\n1\nb\nstatus 0\n$", why)
	}
}

// TestFoundWhereItLives: system calls on a migrated process's PID reach the process, both from its home node and after
// that node is gone.
func TestFoundWhereItLives(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startPatient(t, 3)
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import os
print(input()); input(); os.setsid(); print("leads"); input()'; ask a; migrate 2 $P >/dev/null; ask
/usr/bin/python3 -c "import os; print(os.getpgid($P) - $P, os.getsid($P) - $P)"; echo >&3; end`, "^a\nleads\n0 0\nstatus 0\n$")
	c.Expect(nil, harness.DialogPrelude+`setsid sleep 600 </dev/null >/dev/null 2>&1 & P=$!; asleep $P; migrate 2 $P >/dev/null
strace -qq -e trace=none -p $P 2>&1 | cut -d' ' -f2 &
until onnode 2 grep -q 'TracerPid:.[1-9]' /proc/$P/status; do sleep 0.01; done; kill $P; wait 2>/dev/null`, "^SIGTERM\nkilled\n$")

	const home id.Node = 3
	got := c.RunLogin(home, "", "sh", "-c", harness.DialogPrelude+`setsid sleep 4711 </dev/null >/dev/null 2>&1 & P=$!; asleep $P; migrate 2 $P >/dev/null; printf $P`)
	testkit.Must(t, c.Crash(c.Context(), home))
	c.WaitState(1, home, api.Down)
	c.Expect(nil, "P="+got.Stdout+`; where_pid $P; renice -n 5 -p $P >/dev/null; ssi kill -s 0 $P; onnode 2 ps -o ni= $P; kill $P
while kill -0 $P 2>/dev/null; do sleep 0.01; done`, "^2\n +5\n$")
}
