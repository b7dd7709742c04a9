package migrate_test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestSurrogate: the surrogate is small, has no open files, and passes the full status to the parent.
func TestSurrogate(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"))
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	// The surrogate releases its memory and files only after the process has started running.
	const small = `until [ -z "$(ls /proc/.local/$P/fd)" ] && awk '/^VmRSS/ { print $2 <= 16 }' /proc/.local/$P/status | grep 1; do
	sleep 0.01; done; `
	c.Expect(nil, harness.DialogPrelude+"run onnode 2 cat; ask a; "+small+"end", "^a\n1\nstatus 0\n$")
	c.Expect(nil, harness.DialogPrelude+"run "+hasher+"9; ask a; prlimit --as=900000000 -p $P; migrate 2 $P >/dev/null; "+small+"end", "^60b7 9 1\n1\nstatus 0\n$")

	// The usage and the core flag are those of the process.
	const waiter = `cd /tmp; /usr/bin/python3 -c 'import os, resource, sys
resource.setrlimit(resource.RLIMIT_CORE, (1 << 16, 1 << 16))
work = "import ctypes, os, time\nwhile time.process_time() < 0.2: pass\n%s\nwhile time.process_time() < 0.4: pass\nos.abort()"
for start, move in (([], ""), (["onnode", "2"], ""), ([], "ctypes.CDLL(None).syscall(0x5506, 2)")):
    argv = start + [sys.executable, "-c", work % move]
    _, status, used = os.wait4(os.posix_spawnp(argv[0], argv, os.environ), 0)
    print(hex(status), 0.37 < used.ru_utime + used.ru_stime < 0.58)'`
	got := c.RunLogin(1, "", "sh", "-c", waiter)
	if first, _, _ := strings.Cut(got.Stdout, "\n"); !strings.HasSuffix(first, "6 True") || got.Stdout != strings.Repeat(first+"\n", 3) {
		t.Errorf("of a process that stays, of a command and of one that moves, wait4 tells %+v", got)
	}

	// A command keeps its process identity even back on the node of its parent or session.
	c.RunLogin(2, `back() {
	onnode 1 sh -c 'echo $SSI_NODE $$ $PPID $(ps -o pgid=,sid= -p $$); exit 7' >$1 & wait $!; echo $?
	me=$BASHPID; [ "$(cat $1)" = "$(echo 1 $! $me $(ps -o pgid=,sid= -p $$))" ] && echo same
}
back $(mktemp); (back $(mktemp)); back $(mktemp)`, "tee", "/tmp/back")
	c.Expect(nobody, "onnode 2 bash /tmp/back", "^(7\nsame\n){3}$")

	// Surrogates and their unread input survive a restart of the daemon that holds them.
	c.RunLogin(1, harness.DialogPrelude+`late() { onnode 2 sh -c ': >/tmp/started.$$; until [ -e /tmp/go ]; do sleep 0.01; done; cat'; }
seq 3 | late >$D/piped & seq 4 6 >$D/lines; late <$D/lines >$D/copy &
{ onnode 2 sh -c '(until [ -e /tmp/go ]; do sleep 0.01; done; echo 7) &'; : >lingers; } | cat >$D/lingered &
run `+hasher+`9; ask a; migrate 2 $P >/dev/null; ask b; : >waits; until [ -e go ]; do sleep 0.01; done
ask c; migrate 1 $P >/dev/null; ask d; end; wait; cat $D/piped $D/copy $D/lingered | xargs`, "tee", "/tmp/script")
	c.Expect(nil, "setsid -f bash /tmp/script </dev/null >/tmp/said 2>&1", "^$")
	c.Must(1, "sh", "-c", "until [ -e /tmp/waits ] && [ -e /tmp/lingers ]; do sleep 0.01; done")
	c.WaitConsoleOutput(2, "ls /tmp | grep -c ^started", "2")
	c.KillDaemon(1, "rexecd")
	c.Must(1, "touch", "/tmp/go")
	c.Must(2, "touch", "/tmp/go")
	c.WaitMatch(1, "cat /tmp/said", `^60b7 9 1\ndd8c 9 2\n\w+ 9 2\n\w+ 9 1\nstatus 0\n1 2 3 4 5 6 7\n$`)
}

// TestSecondTerminal: remote jobs of one session keep their process identities and share one terminal, as local jobs
// do.
func TestSecondTerminal(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	s := c.OpenTerminal(1)
	say := func(name, word string) {
		t.Helper()
		s.Type(word + "\n")
		s.Expect(name + "-" + word + "\r+\n")
	}
	suspend := func(name string) {
		t.Helper()
		s.Type("\x1a")
		s.Expect(`Stopped[^>]*READY> $`)
		c.WaitStopped(2, "sed -u s/./"+name+"-/", true)
	}
	jobs := []string{"a", "b", "c"}
	for i, name := range jobs {
		s.Type("onnode 2 sed -u s/^/" + name + "-/" + []string{"", " | cat", ""}[i] + "\n")
		c.WaitProcesses(2, "sed -u s/./"+name+"-/", 1)
		say(name, "one")
		suspend(name)
	}
	if got := s.Command("ps -o sid=,tty= -C sed | sort -u | wc -l; [ $(ps -o sid= -C sed | sort -u) = $(ps -o sid= $$) ]; echo $?"); got != "1\n0\n" {
		t.Errorf("the number of their sessions and terminals, and whether that is not the shell's: %q", got)
	}
	for _, last := range []bool{false, true} {
		for i, name := range jobs {
			s.Type("fg %" + "123"[i:i+1] + "\n")
			c.WaitStopped(2, "sed -u s/./"+name+"-/", false)
			if say(name, "two"); !last {
				suspend(name)
				continue
			}
			s.Type("\x03")
			s.Expect(`READY> $`)
			c.WaitProcesses(2, "sed -u s/./"+name+"-/", 0)
		}
	}
}

// TestMovedStreams: the standard streams of a process that has moved end and mix as pipes do, and it keeps /dev/tty.
func TestMovedStreams(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	const moves = `/usr/bin/python3 -Sc 'import ctypes, os, sys; ctypes.CDLL(None).syscall(0x5506, 2) == 0 or sys.exit(1)
`
	c.Expect(nil, harness.DialogPrelude+"run "+moves+`os.close(1); sys.stdin.read()'; cat <&4; where_pid $P; end`, "^2\nstatus 0\n$")
	// head closes its input before it writes, so a shell keeps the pipe open until head has exited.
	c.Expect(nil, "exec 3>&1; "+moves+`try:
    while True: os.write(1, b"x")
except BrokenPipeError: sys.exit("told")' 2>&3 | { head -c1; :; }`, "^xtold\n$")
	const lines = `for _ in range(20000): os.write(1, sys.argv[1].encode() * 999 + b"\n")' `
	c.Expect(nil, "{ "+moves+lines+"a & "+moves+lines+"b & wait; } | dd bs=1500 status=none | sort | uniq -c | cut -c1-10", "^ *20000 aa\n *20000 bb\n$")

	s := c.OpenTerminal(1)
	c.RunLogin(1, `exec 7<>/dev/tty; for n in 2 1 2; do echo $n >/proc/$$/goto; until [ $(where_pid $$) = $n ]; do sleep 0.01; done
echo "on $n" >&7; read -r word <&7; echo "got $word" >/dev/tty; done`, "tee", "/tmp/asks")
	s.Type("bash /tmp/asks </dev/null >/dev/null 2>&1\n")
	for _, n := range []string{"2", "1", "2"} {
		s.Expect("on " + n)
		s.Type("word" + n + "\n")
		s.Expect("got word" + n)
	}
	s.Expect(`READY> $`)
}
