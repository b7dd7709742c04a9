package rexec_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// running is a remote command that has printed "ready".
type running struct {
	t    *testing.T
	cmd  *exec.Cmd
	out  io.ReadCloser
	errs *bytes.Buffer
}

func start(t *testing.T, m *machine, node int, script string) *running {
	t.Helper()
	r := &running{t: t, cmd: m.onnode(node, "sh", "-c", script), errs: &bytes.Buffer{}}
	r.cmd.Stderr, r.cmd.WaitDelay = r.errs, testkit.Patience // a child of nsenter may keep the pipe
	var err error
	if r.out, err = r.cmd.StdoutPipe(); err != nil {
		t.Fatal(err)
	}
	testkit.Must(t, r.cmd.Start())
	t.Cleanup(func() { _ = r.cmd.Process.Kill(); _ = r.cmd.Wait() })
	ready := make([]byte, 6)
	if _, err := io.ReadFull(r.out, ready); err != nil || string(ready) != "ready\n" {
		t.Fatalf("%q, %v, %s", ready, err, r.errs)
	}
	return r
}

// wait returns how the caller ended.
func (r *running) wait() (errs string, status int) {
	r.t.Helper()
	timer := time.AfterFunc(testkit.Patience, func() { _, _ = r.cmd.Process.Kill(), r.out.Close() })
	defer timer.Stop()
	_, _ = io.Copy(io.Discard, r.out)
	_, errs, status = o2s(r.cmd.Wait(), r.cmd, &bytes.Buffer{}, r.errs, r.t)
	return errs, status
}

// mark returns a sleep command with a unique duration, and a function that reports whether it is running.
func mark(n int) (sleep string, found func() bool) {
	s := fmt.Sprintf("%d.%d", 9000+n, os.Getpid())
	return "sleep " + s, func() bool { return alive("sleep", s) }
}

func TestLossOfTheCaller(t *testing.T) {
	base := t.TempDir()
	m := boot(t, base, 1)
	boot(t, base, 2)
	for node := 1; node <= 2; node++ {
		polite, politeLives := mark(10 + node)
		stubborn, stubbornLives := mark(20 + node)
		left, leftLives := mark(30 + node)
		a := start(t, m, node, "echo ready; "+polite)
		b := start(t, m, node, "trap '' HUP; setsid "+left+" & echo ready; "+stubborn)
		if !politeLives() || !stubbornLives() || !leftLives() {
			testkit.Eventually(t, "commands run", func() bool { return politeLives() && stubbornLives() && leftLives() })
		}
		signalOnnode(t, a.cmd, syscall.SIGKILL)
		signalOnnode(t, b.cmd, syscall.SIGKILL)
		testkit.Eventually(t, "SIGHUP ends the command", func() bool { return !politeLives() })
		testkit.Eventually(t, "SIGKILL ends the command that ignores SIGHUP", func() bool { return !stubbornLives() })
		if !leftLives() {
			t.Error("a process that left the session was ended")
		}
	}
	testkit.Eventually(t, "no notes left", func() bool {
		e, err := os.ReadDir(base + "/node2/rexec")
		return err == nil && len(e) == 0
	})
}

func TestLossOfARole(t *testing.T) {
	base := t.TempDir()
	m1, m2 := boot(t, base, 1), boot(t, base, 2)
	t.Run("rexecd", func(t *testing.T) {
		const awaitFile = "until [ -e %s/go ]; do sleep 0.01; done"
		r := start(t, m1, 2, fmt.Sprintf("echo ready; "+awaitFile+"; echo late >&2; exit 7", base))
		kill(t, m2.role("rexecd"))
		testkit.Must(t, os.WriteFile(base+"/go", nil, 0o644))
		if errs, status := r.wait(); errs != "late\n" || status != 7 {
			t.Errorf("the command has not survived: %q, status %d", errs, status)
		}
		if out, errs, status := result(t, m1.onnode(2, "echo", "works")); out != "works\n" || status != 0 {
			t.Errorf("%q %q %d", out, errs, status)
		}
	})
	t.Run("spawn", func(t *testing.T) {
		r := start(t, m1, 2, "echo ready; read x; exit 5")
		kill(t, m2.role("spawn"))
		testkit.Eventually(t, "commands start again", func() bool {
			_, _, status := result(t, m1.onnode(2, "true"))
			return status == 0
		})
		if _, status := r.wait(); status != 5 && status != 1 { // stdin is at EOF
			t.Errorf("a running command was harmed: %d", status)
		}
	})
	t.Run("peer down", func(t *testing.T) {
		r := start(t, m1, 2, "echo ready; sleep 100")
		testkit.Must(t, m1.call("test.down2"))
		errs, status := r.wait()
		if want := "onnode: node 2: left the cluster: a test (while sh ran on node 2)\n"; errs != want || status != 255 {
			t.Errorf("%q %d, want %q", errs, status, want)
		}
	})
}

func kill(t *testing.T, pid int) {
	t.Helper()
	testkit.Must(t, syscall.Kill(pid, syscall.SIGKILL))
	testkit.Eventually(t, "role is gone", func() bool { return syscall.Kill(pid, 0) != nil })
}

// Fencing kills everything that runs for other nodes, even in new sessions, and nothing that local users started. The
// first command after unfencing succeeds.
func TestFence(t *testing.T) {
	base := t.TempDir()
	m1, m2 := boot(t, base, 1), boot(t, base, 2)
	sleep, lives := mark(3)
	left, leftLives := mark(4)
	own, ownLives := mark(5)
	ownLeft, ownLeftLives := mark(6)
	mine := start(t, m2, 2, "setsid "+ownLeft+" & echo ready; "+own+"; exit 7")
	r := start(t, m1, 2, "setsid "+left+" & echo ready; "+sleep)
	testkit.Eventually(t, "commands run", func() bool { return lives() && leftLives() && ownLives() && ownLeftLives() })
	testkit.Must(t, m2.call("test.fence"))
	errs, status := r.wait()
	if want := "node 2: lost contact with the cluster: a test"; !strings.Contains(errs, want) || status != 255 {
		// The command's death by SIGKILL may be reported first.
		if status != 137 {
			t.Errorf("%q %d", errs, status)
		}
	}
	testkit.Eventually(t, "every command is ended", func() bool { return !lives() && !leftLives() })
	_, errs, status = result(t, m1.onnode(2, "true"))
	if want := "onnode: node 2: lost contact with the cluster and refuses commands: a test\n"; errs != want || status != 255 {
		t.Errorf("%q %d, want %q", errs, status, want)
	}
	if out, errs, status := result(t, m2.onnode(2, "echo", "here")); out != "here\n" || status != 0 {
		t.Errorf("a command of this node's own: %q %q %d", out, errs, status)
	}
	testkit.Must(t, m2.call("test.unfence"))
	if _, errs, status := result(t, m1.onnode(2, "true")); status != 0 {
		t.Errorf("the first command afterwards: %q %d", errs, status)
	}
	if !ownLives() || !ownLeftLives() {
		t.Error("what a user of this node started was ended")
	}
	for _, mark := range []string{own, ownLeft} {
		testkit.Must(t, syscall.Kill(pidOf(t, strings.Fields(mark)...), syscall.SIGTERM))
	}
	if errs, status := mine.wait(); status != 7 {
		t.Errorf("the command of this node's own: %q %d", errs, status)
	}
}

// A restart of the spawn daemon does not affect the next command.
func TestSpawnKilled(t *testing.T) {
	m := boot(t, t.TempDir(), 1)
	for range 3 {
		if out, errs, status := result(t, m.onnode(1, "echo", "here")); out != "here\n" || status != 0 {
			t.Errorf("%q %q %d", out, errs, status)
		}
		kill(t, m.role("spawn"))
	}
}

func TestNothingLeaks(t *testing.T) {
	base := t.TempDir()
	m := boot(t, base, 1)
	m2 := boot(t, base, 2)
	count := func() (n int) {
		for _, pid := range []int{m.role("node"), m2.role("node"), m2.role("spawn"), m2.cmd.Process.Pid} {
			e, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
			testkit.Must(t, err)
			n += len(e)
		}
		return n
	}
	run := func() {
		for _, argv := range [][]string{{"true"}, {"no-such"}, {"sh", "-c", "kill -9 $$"}} {
			_, _, _ = result(t, m.onnode(2, argv...))
		}
	}
	run()
	before := count()
	for range 10 {
		run()
	}
	testkit.Eventually(t, "descriptors are closed", func() bool { return count() <= before })
}

// At shutdown a command gets SIGTERM, and its caller receives the exit status.
func TestOrderlyEnd(t *testing.T) {
	base := t.TempDir()
	m := boot(t, base, 1)
	r := start(t, m, 1, "trap 'exit 7' TERM; echo ready; while :; do sleep 0.1; done")
	began := time.Now()
	_ = m.call("test.halt") // SIGTERM may be faster than the answer
	_, status := r.wait()
	err := m.cmd.Wait()
	if took := time.Since(began); took > 9*time.Second {
		t.Errorf("took %s", took)
	}
	if status != 7 {
		t.Errorf("the caller saw status %d", status)
	}
	t.Logf("PID 1: %v", err)
}
