package process_test

import (
	"bufio"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/pty"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestTerminal runs commands on node 2 from an interactive shell on node 1.
func TestTerminal(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	s := c.OpenTerminal(1)
	if got := s.Command("onnode 2 sh -c 'test -t 0 && test -t 1 && test -t 2 && stty size && uname -n'"); got != "24 80\nnode2\n" {
		t.Errorf("a terminal on node 2: %q", got)
	}

	// ^C ends the command, not the shell.
	s.Type("onnode 2 sh -c 'echo started; sleep 1000'\n")
	s.Expect(`\nstarted\r\n`)
	c.WaitProcesses(2, "sleep 1000", 1) // before it runs, the shell itself can lose ^C
	s.Type("\x03")
	s.Expect(`READY> $`)
	if got := s.Command("echo $?"); got != "130\n" {
		t.Errorf("after ^C $? is %q", got)
	}
	c.WaitProcesses(2, "sleep 1000", 0)

	// ^Z stops it, fg and bg continue it; it is a job of this shell.
	s.Type("onnode 2 python3 -c 'print(\"up\", flush=True); print(\"got\", input())'\n")
	s.Expect(`\nup\r\n`)
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	stopped := func() bool { return strings.HasPrefix(c.Must(2, "sh", "-c", "ps -o stat= -C python3"), "T") }
	testkit.Eventually(c.T, "the program on node 2 is stopped", stopped)
	if got := s.Command("jobs"); !strings.Contains(got, "Stopped") || !strings.Contains(got, "onnode 2 python3") {
		t.Errorf("jobs said %q", got)
	}
	s.Type("fg\n")
	testkit.Eventually(c.T, "the program on node 2 goes on", func() bool { return !stopped() })
	s.Type("a line\n")
	s.Expect(`got a line\r\n`)
	s.Expect(`READY> $`)

	s.Type("onnode 2 sh -c 'echo up; sleep 1000; echo not reached'\n")
	s.Expect(`\nup\r\n`)
	c.WaitProcesses(2, "sleep 1000", 1)
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	s.Command("bg")
	testkit.Eventually(c.T, "the program on node 2 goes on", func() bool {
		return strings.HasPrefix(c.Must(2, "sh", "-c", "ps -o stat= -p $(pgrep -xf 'sleep 1000')"), "S")
	})
	if got := s.Command("jobs"); !strings.Contains(got, "Running") {
		t.Errorf("after bg jobs said %q", got)
	}
	s.Command("kill %1")
	c.WaitProcesses(2, "sleep 1000", 0)

	// Window size changes are forwarded.
	s.Command("wait")
	s.Type(`onnode 2 python3 -c 'import os, signal as s; w = [s.SIGWINCH]; s.pthread_sigmask(s.SIG_BLOCK, w); print("ready", flush=True); s.sigwait(w); print(*os.get_terminal_size())'` + "\n")
	s.Expect(`\nready\r\n`)
	testkit.Must(c.T, pty.SetSize(s.Master, 40, 132))
	s.Expect(`132 40\r\n`)
	s.Expect(`READY> $`)

	// A shell there has job control of its own.
	s.Type("PS1='THERE> ' onnode 2 bash --norc --noprofile --noediting -i\n")
	s.Expect(`THERE> $`)
	s.Type("tty; set -o | grep monitor\n")
	s.Expect(`/dev/pts/\d+\r\nmonitor +\ton\r\n`)
	s.Expect(`THERE> $`)
	s.Type("sleep 1000\n")
	c.WaitProcesses(2, "sleep 1000", 1)
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`THERE> $`)
	// Bash neither waits for a job that it last saw stopped nor exits while it has one.
	s.Type("P=$(jobs -p); kill %1; while kill -0 $P 2>/dev/null; do sleep 0.05; done; uname -n\n")
	s.Expect(`\nnode2\r\n`)
	s.Expect(`THERE> $`)
	s.Type("exit 5\n")
	s.Expect(`READY> $`)
	if got := s.Command("echo $?"); got != "5\n" {
		t.Errorf("the shell on node 2 ended with %q", got)
	}

	// In the background, and in a pipe whose other end is here.
	s.Command("onnode 2 sleep 1000 &")
	c.WaitProcesses(2, "sleep 1000", 1)
	s.Command("kill $!")
	c.WaitProcesses(2, "sleep 1000", 0)
	if got := s.Command("wait $!; echo $?"); !strings.HasSuffix(got, "143\n") {
		t.Errorf("after kill $! wait said %q", got)
	}
	if got := s.Command("echo through | onnode 2 cat | tr a-z A-Z"); got != "THROUGH\n" {
		t.Errorf("in a pipe: %q", got)
	}
	// A command that writes to a pipe still has the terminal, and a password is not echoed.
	s.Type(`onnode 2 sh -c 'stty -echo </dev/tty; printf Password: >/dev/tty; read p </dev/tty; stty echo </dev/tty; echo "got $p"' | tr a-z A-Z` + "\n")
	s.Expect(`Password:$`)
	s.Type("hidden\n")
	if got := s.Expect(`(?s)^(.*)READY> $`); got != "GOT HIDDEN\r\n" {
		t.Errorf("a password: %q", got)
	}
	// The terminal is as it was before.
	if got := s.Command("stty -a | grep -o ' echo '"); got != " echo \n" {
		t.Errorf("the terminal's modes: %q", got)
	}
}

// TestHangUp closes the user's terminal: what ran in it on another node ends.
func TestHangUp(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	for i := range 2 {
		s := c.OpenTerminal(1)
		s.Type(fmt.Sprintf("onnode 2 sh -c 'echo up; sleep 100%d'\n", i))
		s.Expect(`\nup\r\n`)
		if i == 0 {
			testkit.Must(c.T, s.Cmd.Process.Kill()) // the terminal's program dies
		} else {
			s.C.Must(1, "sh", "-c", "pkill -9 -f '^onnode 2 sh'") // the client of the command dies
		}
		c.WaitProcesses(2, fmt.Sprintf("sleep 100%d", i), 0)
	}
}

// TestHangUpFurther: when a caller is lost, nested remote commands and their children also end, even without a
// terminal.
func TestHangUpFurther(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	cmd := exec.CommandContext(t.Context(), harness.Binary(), "lab", "--name", c.Name, "exec", "1",
		"sh", "-c", `onnode 2 sh -c 'echo up; sleep 1003; :'; :`)
	out, err := cmd.StdoutPipe()
	testkit.Must(t, err)
	testkit.Must(t, cmd.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil || line != "up\n" {
		t.Fatalf("%q, %v", line, err)
	}
	testkit.Must(t, cmd.Process.Kill())
	_ = cmd.Wait() // it was killed
	c.WaitProcesses(2, "sleep 1003", 0)
}
