package process_test

import (
	"bufio"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// storm is a process on a node that counts the values it is sent, and processes
// on node 1 that send each value once.
type storm struct {
	*harness.Cluster
	at       id.Node // where the receiver is
	receiver string  // its PID
	senders  int
}

const sendsEach = 2500

// startStorm starts a storm whose senders pause for the given microseconds after each signal.
func startStorm(c *harness.Cluster, dir string, at id.Node, senders, pause int) *storm {
	c.T.Helper()
	s := &storm{Cluster: c, at: at, senders: senders}
	c.RunLogin(at, "", "sh", "-c", fmt.Sprintf("setsid %s/receive /run/receiver /run/counts </dev/null >/dev/null 2>&1 &", dir))
	testkit.Eventually(c.T, "the receiver", func() bool {
		out, status := c.Try(at, "cat", "/run/receiver")
		s.receiver = strings.TrimSpace(out)
		return status == 0
	})
	for i := range senders {
		got := c.RunLogin(1, "", "sh", "-c", fmt.Sprintf("HOLD=/run/hold%d setsid %s/send %s %d %d /run/sent%d.%d %d </dev/null >/dev/null 2>&1 &",
			at, dir, s.receiver, i*sendsEach, (i+1)*sendsEach, at, i, pause))
		if got.Status != 0 {
			c.T.Fatalf("sender %d: %+v", i, got)
		}
	}
	return s
}

// holdStorm makes the senders of a later storm to node at keep their last signal until release is called.
func holdStorm(c *harness.Cluster, at id.Node) (release func()) {
	c.T.Helper()
	path := fmt.Sprintf("/run/hold%d", at)
	c.Must(1, "touch", path)
	return func() { c.Must(1, "rm", path) }
}

// sending reports whether senders are still at work.
func (s *storm) sending() bool {
	out, _ := s.Try(1, "sh", "-c", fmt.Sprintf("ls /run/sent%d.? 2>/dev/null | wc -l", s.at))
	return strings.TrimSpace(out) != fmt.Sprint(s.senders)
}

// results returns the result of each send, by signal value.
func (s *storm) results() map[int]syscall.Errno {
	s.T.Helper()
	told := map[int]syscall.Errno{}
	for i := range s.senders {
		pairs(s.Cluster, s.Must(1, "cat", fmt.Sprintf("/run/sent%d.%d", s.at, i)), func(v, e int) { told[v] = syscall.Errno(e) })
	}
	if len(told) != s.senders*sendsEach {
		s.T.Errorf("%d sends of %d are accounted for", len(told), s.senders*sendsEach)
	}
	return told
}

// counts ends the receiver and reads how often each value came.
func (s *storm) counts() map[int]int {
	s.T.Helper()
	s.Must(s.at, "kill", "-TERM", s.receiver)
	testkit.Eventually(s.T, "the counts", func() bool { _, status := s.Try(s.at, "test", "-e", "/run/counts"); return status == 0 })
	came := map[int]int{}
	pairs(s.Cluster, s.Must(s.at, "cat", "/run/counts"), func(v, n int) { came[v] = n })
	return came
}

func pairs(c *harness.Cluster, text string, f func(a, b int)) {
	c.T.Helper()
	for lines := bufio.NewScanner(strings.NewReader(text)); lines.Scan(); {
		var a, b int
		if _, err := fmt.Sscan(lines.Text(), &a, &b); err != nil {
			c.T.Fatalf("%q: %v", lines.Text(), err)
		}
		f(a, b)
	}
}

func buildStorm(t *testing.T) string {
	t.Helper()
	dir := testkit.Dir(t)
	for _, name := range []string{"send", "receive"} {
		harness.Compile(t, filepath.Join(dir, name), filepath.Join("../testdata/storm", name+".c"))
	}
	return dir
}

// account checks that each successful signal arrived once and that no failed signal arrived. It returns the number
// delivered and the total.
func (s *storm) account() (sent, all int) {
	s.T.Helper()
	told, came := s.results(), s.counts()
	failed := map[syscall.Errno]int{}
	for v, e := range told {
		n := came[v]
		switch {
		case e == 0 && n == 1:
			sent++
			continue
		case e == 0:
			s.T.Errorf("node %d, value %d: sent, and came %d times", s.at, v, n)
		case e == syscall.EIO && n <= 1: // it is not known whether it was done
		case n != 0:
			s.T.Errorf("node %d, value %d: %v, and came %d times", s.at, v, e, n)
		}
		failed[e]++
	}
	s.T.Logf("node %d: %d signals delivered of %d, errors: %v", s.at, sent, len(told), failed)
	return sent, len(told)
}

// TestSignalStorm: while the daemons of both nodes are killed repeatedly, every signal that was sent to a process of
// another node is delivered once, or its sender got an error.
func TestSignalStorm(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	dir := buildStorm(t)
	c := harness.Start(t, 3, harness.WithProfile("lan"), func(o *lab.Options) { o.Share = append(o.Share, dir) })
	before := len(c.History(1))
	s := startStorm(c, dir, 2, 4, 0)
	kills := 0
	for n := id.Node(1); kills < 6 && s.sending(); n = 3 - n {
		c.KillNodeDaemon(n)
		kills++
	}
	if kills == 0 {
		t.Error("the storm was over before a daemon was killed")
	}
	testkit.Eventually(c.T, "the senders end", func() bool { return !s.sending() })
	sent, told := s.account()
	t.Logf("%d daemons killed", kills)
	if sent < told*9/10 {
		t.Errorf("only %d of %d signals were delivered", sent, told)
	}
	for _, tr := range c.History(1)[before:] {
		if tr.Term == 0 {
			t.Errorf("a node changed its state: %+v", tr)
		}
	}
}

// TestReceiverDies: the node of the receiver loses power in the midst of a storm:
// every sender ends, and is told that the process is gone.
func TestReceiverDies(t *testing.T) {
	t.Parallel()
	dir := buildStorm(t)
	c := harness.Start(t, 3, func(o *lab.Options) { o.Share = append(o.Share, dir) })
	release := holdStorm(c, 2)
	s := startStorm(c, dir, 2, 2, 0)
	testkit.Must(c.T, c.Crash(c.Context(), 2))
	release()
	testkit.Eventually(c.T, "the senders end", func() bool { return !s.sending() })
	gone := 0
	for v, e := range s.results() {
		switch e {
		case 0:
		case syscall.ESRCH:
			gone++
		default:
			t.Errorf("value %d: %v", v, e)
		}
	}
	if gone == 0 {
		t.Error("nobody was told that the receiver is gone")
	}
}
