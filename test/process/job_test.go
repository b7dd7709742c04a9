package process_test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestJob: a pipe one side of which is on another node is one job of an interactive
// bash.
func TestJob(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	s := c.OpenTerminal(1)
	s.Type("onnode 2 sleep 4741 | cat\n")
	c.WaitProcesses(2, "sleep 4741", 1)
	c.WaitProcesses(1, "cat", 1)
	s.Type("\x03")
	s.Expect(`READY> $`)
	c.WaitProcesses(2, "sleep 4741", 0)
	c.WaitProcesses(1, "cat", 0)
	if got := s.Command("echo ${PIPESTATUS[*]}"); got != "130 130\n" {
		t.Errorf("after ^C the statuses are %q", got)
	}

	s.Type("onnode 2 sleep 4742 | cat\n")
	c.WaitProcesses(2, "sleep 4742", 1)
	c.WaitProcesses(1, "cat", 1)
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	c.WaitStopped(2, "sleep 4742", true)
	c.WaitStopped(1, "cat", true)
	s.Command("bg")
	c.WaitStopped(2, "sleep 4742", false)
	c.WaitStopped(1, "cat", false)
	if got := s.Command("jobs"); !strings.Contains(got, "Running") || strings.Count(got, "[") != 1 {
		t.Errorf("after bg jobs said %q", got)
	}
	s.Type("fg\n")
	s.Expect(`onnode 2 sleep 4742 \| cat\r\n`)
	c.WaitMatch(1, "ps -o stat= -C cat", `\+`) // the shell prints that before it gives the terminal away
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	c.WaitStopped(2, "sleep 4742", true)
	s.Command("kill %1; bg 2>/dev/null")
	c.WaitProcesses(2, "sleep 4742", 0)
	c.WaitProcesses(1, "cat", 0)
	if got := s.Command("wait %1 2>/dev/null; jobs"); strings.Contains(got, "Running") || strings.Contains(got, "Stopped") {
		t.Errorf("after kill %%1 jobs said %q", got)
	}

	// The status of a pipe is that of its last command, of whichever node.
	if got := s.Command("true | onnode 2 sh -c 'exit 7'; echo $?"); got != "7\n" {
		t.Errorf("a status: %q", got)
	}
	s.Command("onnode 2 sh -c 'kill -USR1 $$' &")
	if got := s.Command("wait $!; echo $?"); !strings.HasSuffix(got, "138\n") {
		t.Errorf("killed by SIGUSR1, wait said %q", got)
	}

	// Scripts have no job control, but can still track their children.
	for _, shell := range []string{"bash", "dash"} {
		c.Expect(nil, shell+` -c 'onnode 2 sleep 4743 & kill -TERM $!; wait $! 2>/dev/null; echo $?' 2>/dev/null`, `^143\n$`)
		c.Expect(nil, shell+` -c 'trap "echo trapped" USR1; onnode 2 sh -c "kill -USR1 $$"; echo $?'`, `^trapped\n0\n$`)
	}
	c.Expect(nil, `python3 -c '
import os, subprocess
p = subprocess.Popen(["onnode", "2", "python3", "-c", "import os; print(os.getpid(), os.getppid(), os.getpgrp(), os.getsid(0))"], stdout=subprocess.PIPE, text=True)
out = list(map(int, p.communicate()[0].split()))
print(out == [p.pid, os.getpid(), os.getpgrp(), os.getsid(0)], p.returncode)'`, `^True 0\n$`)
}

// TestStockWatchers checks standard tools that continuously show or trace processes.
func TestStockWatchers(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	if got := c.RunLogin(1, "", "onnode", "2", "sh", "-c", "setsid sleep 4751 </dev/null >/dev/null 2>&1 &"); got.Status != 0 {
		t.Fatalf("%+v", got)
	}
	testkit.Eventually(c.T, "node 1 sees it", func() bool { return c.RunLogin(1, "", "pgrep", "-xf", "sleep 4751").Status == 0 })
	c.Expect(nil, "strace -f -o /run/trace onnode 2 sh -c 'exit 3'; echo $?; grep -c execve /run/trace", `^3\n[1-9]`)
	c.Expect(nil, "gdb -batch -ex run -ex 'print $_exitcode' --args onnode 2 sh -c 'exit 4' 2>/dev/null | tail -n 1", `= 4\n$`)
	c.Expect(nil, "pstree -a | grep -c '[s]leep 4751'", `^1\n$`)

	s := c.OpenTerminal(1)
	s.Type("TERM=xterm htop -d 5 -C -p $(pgrep -xf 'sleep 4751')\n")
	s.Expect(`sleep 4751`)
	s.Type("q")
	s.Expect(`READY> $`)
}

// TestStoppedJobOutlivesTheDaemon: a restarted daemon knows where a process runs, although its stopped surrogate
// cannot report that.
func TestStoppedJobOutlivesTheDaemon(t *testing.T) {
	c := harness.Start(t, 2, harness.WithProfile("lan")) // this lease allows a daemon restart on a busy host
	s := c.OpenTerminal(1)
	s.Type("onnode 2 sleep 4743\n")
	c.WaitProcesses(2, "sleep 4743", 1)
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	c.WaitStopped(2, "sleep 4743", true)
	c.KillNodeDaemon(1)
	if got := s.Command("where_pid $(jobs -p); ps -o args= -p $(jobs -p)"); got != "2\nsleep 4743\n" {
		t.Errorf("the new daemon says %q", got)
	}
	s.Command("kill -CONT $(jobs -p)")
	c.WaitStopped(2, "sleep 4743", false)
	s.Command("P=$(jobs -p); kill $P; while kill -0 $P 2>/dev/null; do sleep 0.05; done")
	c.WaitProcesses(2, "sleep 4743", 0)

	// A caller that was not notified of its command's exit is still reachable. It may detect the exit before it is
	// continued.
	s.Command("wait")
	s.Type("onnode 2 sleep 4744\n")
	c.WaitProcesses(2, "sleep 4744", 1)
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	c.WaitStopped(2, "sleep 4744", true)
	s.Command("P=$(jobs -p)")
	c.KillNodeDaemon(1)
	c.Must(2, "pkill", "-9", "-xf", "ssi rexecd|sleep 4744")
	c.WaitProcesses(2, "sleep 4744", 0)
	// The status comes from the shell's notice. Bash's wait is unreliable for a job that it last saw stopped.
	got := s.Command("kill -CONT $P; while kill -0 $P 2>/dev/null; do sleep 0.05; done; jobs")
	if !strings.Contains(got, "Killed") {
		t.Errorf("the caller ends with %q", got)
	}
}

// TestTracerSeesTracee checks that /proc shows the tracer of onnode the process that it traces, and everyone else the
// remote command. gdb hangs if /proc reports a zombie while its tracee is still running.
func TestTracerSeesTracee(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	c.Expect(nil, `python3 -c '
import ctypes, os, subprocess, threading
ptrace, TRACEME, CONT = ctypes.CDLL(None).ptrace, 0, 7
p = subprocess.Popen(["onnode", "2", "sh", "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
    preexec_fn=lambda: ptrace(TRACEME, 0, 0, 0))
def look():
    p.stdout.readline()
    for _ in range(2):
        os.system(f"ls -l /proc >/dev/null 2>&1; cat /proc/{p.pid}/comm")
        print(f"TracerPid:\t{os.getpid()}\n" in open(f"/proc/{p.pid}/status").read(), flush=True)
    p.stdin.close()
threading.Thread(target=look).start()
while os.WIFSTOPPED(os.waitpid(p.pid, 0)[1]):
    ptrace(CONT, p.pid, 0, 0)
'`, `^(sh\nTrue\n){2}$`)
}
