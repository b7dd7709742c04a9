package rexec_test

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// A command echoes numbered lines while both node daemons are killed and the network fails. Every line must come back
// once and in order, followed by the exit status.
func TestNothingIsLost(t *testing.T) {
	const lines = 5000
	base := t.TempDir()
	m1, m2 := boot(t, base, 1), boot(t, base, 2)
	call := func(m *machine, method string) {
		testkit.Must(t, m.call(method))
	}
	kills := func(m *machine) func() {
		return func() {
			kill(t, m.role("node"))
			m.awaitReady()
		}
	}
	cmd := m1.onnode(2, "sh", "-c", "cat; exit 5")
	in, err := cmd.StdinPipe()
	testkit.Must(t, err)
	out, err := cmd.StdoutPipe()
	testkit.Must(t, err)
	var errs strings.Builder
	cmd.Stderr = &errs
	testkit.Must(t, cmd.Start())
	timer := time.AfterFunc(testkit.Patience, func() { _ = cmd.Process.Kill() })
	defer timer.Stop()
	steps := make(chan int) // lines that may be written
	go func() {
		defer func() { _ = in.Close() }()
		n := 0
		for to := range steps {
			for ; n < to; n++ {
				if _, err := fmt.Fprintf(in, "%d %s\n", n, strings.Repeat("x", n%300)); err != nil {
					return
				}
			}
		}
	}()
	r := bufio.NewReader(out)
	read := func(from, to int) {
		for n := from; n < to; n++ {
			line, err := r.ReadString('\n')
			if want := fmt.Sprintf("%d %s\n", n, strings.Repeat("x", n%300)); err != nil || line != want {
				t.Fatalf("line %d is %.40q, %v; %s", n, line, err, errs.String())
			}
		}
	}
	for i, harm := range []func(){kills(m2), kills(m1), kills(m1), kills(m2), func() {
		call(m1, "test.cut")
		time.AfterFunc(time.Second, func() { _ = m1.call("test.heal") })
	}} {
		steps <- (i + 1) * lines / 5
		read(i*lines/5, i*lines/5+lines/10) // leave the rest in flight
		harm()
		read(i*lines/5+lines/10, (i+1)*lines/5)
	}
	close(steps)
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 5 || errs.Len() > 0 {
		t.Errorf("%v %q", err, errs.String())
	}
}

// A command whose caller exited while the node daemon was down is hung up when the daemon returns.
func TestCallerDiesWithItsDaemon(t *testing.T) {
	base := t.TempDir()
	m1, _ := boot(t, base, 1), boot(t, base, 2)
	sleep, lives := mark(5)
	r := start(t, m1, 2, "echo ready; "+sleep)
	kill(t, m1.role("node"))
	signalOnnode(t, r.cmd, syscall.SIGKILL)
	m1.awaitReady()
	testkit.Eventually(t, "the command is ended", func() bool { return !lives() })
}

// If a pooled stream uses a dead network while another network works, the command still runs exactly once.
func TestKeptStreamIsDead(t *testing.T) {
	base := t.TempDir()
	m := boot(t, base, 1)
	boot(t, base, 2)
	if out, err := m.onnode(2, "true").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	testkit.Must(t, m.call("test.silence"))
	cmd := m.onnode(2, "sh", "-c", "echo it runs | tee -a "+filepath.Join(base, "runs"))
	end := time.AfterFunc(testkit.Patience, func() { _ = cmd.Process.Kill() })
	defer end.Stop()
	out, err := cmd.CombinedOutput()
	runs, _ := os.ReadFile(filepath.Join(base, "runs"))
	if err != nil || string(out) != "it runs\n" || string(runs) != string(out) {
		t.Errorf("%v: %q; it ran: %q", err, out, runs)
	}
}

// If a node leaves before it receives the request, the caller gets an error instead of retrying forever.
func TestNodeLeavesUnasked(t *testing.T) {
	base := t.TempDir()
	m := boot(t, base, 1)
	boot(t, base, 2)
	if out, err := m.onnode(2, "true").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	testkit.Must(t, m.call("test.mute")) // the first command's stream may not be in the pool yet
	cmd := m.onnode(2, "true")
	var said strings.Builder
	cmd.Stderr = &said
	testkit.Must(t, cmd.Start())
	end := time.AfterFunc(testkit.Patience, func() { _ = cmd.Process.Kill() })
	defer end.Stop()
	testkit.Eventually(t, "the request is lost", func() bool { return m.call("test.delayed") == nil })
	testkit.Must(t, m.call("test.cut"))
	testkit.Must(t, m.call("test.down2"))
	_ = cmd.Wait()
	if want := "left the cluster"; cmd.ProcessState.ExitCode() != 255 || !strings.Contains(said.String(), want) {
		t.Errorf("%v: %q lacks %q", cmd.ProcessState, said.String(), want)
	}
}
