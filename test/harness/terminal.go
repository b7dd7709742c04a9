package harness

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"ssi/internal/id"
	"ssi/internal/pty"
	"ssi/internal/testkit"
)

// Terminal is a shell on a node, behind a pseudoterminal that the test writes to and reads from.
type Terminal struct {
	C      *Cluster
	Master *os.File
	Cmd    *exec.Cmd
	grown  chan struct{} // signals new output; capacity 1

	mu   sync.Mutex
	seen bytes.Buffer
	read int // bytes of seen that Expect has consumed
}

// OpenTerminal starts an interactive bash on node n.
func (c *Cluster) OpenTerminal(n id.Node) *Terminal {
	c.T.Helper()
	s := c.StartTerminal(exec.CommandContext(c.T.Context(), Binary(), "lab", "--name", c.Name, "exec", n.String(),
		"env", "PS1=READY> ", "TERM=dumb", "bash", "--norc", "--noprofile", "--noediting", "-i"))
	s.Expect(`READY> $`)
	return s
}

// StartTerminal starts a command of the host on a new terminal.
func (c *Cluster) StartTerminal(cmd *exec.Cmd) *Terminal {
	c.T.Helper()
	master, slave, err := pty.Open()
	testkit.Must(c.T, err)
	testkit.Must(c.T, pty.SetSize(master, 24, 80))
	s := &Terminal{C: c, Master: master, Cmd: cmd, grown: make(chan struct{}, 1)}
	s.Cmd.Stdin, s.Cmd.Stdout, s.Cmd.Stderr = slave, slave, slave
	s.Cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	testkit.Must(c.T, s.Cmd.Start())
	testkit.Must(c.T, slave.Close())
	var reading sync.WaitGroup
	reading.Go(s.record)
	c.T.Cleanup(func() {
		_ = s.Cmd.Process.Kill()
		_ = s.Cmd.Wait()
		_ = master.Close()
		reading.Wait()
		if c.T.Failed() {
			c.T.Logf("the terminal:\n%s", s.seen.String())
		}
	})
	return s
}

// record collects the terminal's output until it is closed.
func (s *Terminal) record() {
	b := make([]byte, 4096)
	for {
		n, err := s.Master.Read(b)
		s.mu.Lock()
		s.seen.Write(b[:n])
		s.mu.Unlock()
		select {
		case s.grown <- struct{}{}:
		default:
		}
		if err != nil {
			return
		}
	}
}

// Type sends text to the terminal.
func (s *Terminal) Type(text string) {
	s.C.T.Helper()
	_, err := s.Master.WriteString(text)
	testkit.Must(s.C.T, err)
}

// Expect waits until the output since the last match matches pattern. It returns the first group, or the whole match
// if there is none.
func (s *Terminal) Expect(pattern string) string {
	s.C.T.Helper()
	re := regexp.MustCompile(pattern)
	deadline := time.After(testkit.Patience)
	for {
		s.mu.Lock()
		text := s.seen.String()[s.read:]
		m := re.FindStringSubmatchIndex(text)
		if m != nil {
			s.read += m[1]
		}
		s.mu.Unlock()
		if m != nil {
			if len(m) > 2 {
				return text[m[2]:m[3]]
			}
			return text[m[0]:m[1]]
		}
		select {
		case <-s.grown:
		case <-deadline:
			s.C.T.Fatalf("the terminal does not show %q; since the last match: %q", pattern, text)
		}
	}
}

// Command types a line at the prompt and returns its output.
func (s *Terminal) Command(text string) string {
	s.C.T.Helper()
	s.Type(text + "\n")
	out := s.Expect(`(?s)` + regexp.QuoteMeta(text) + `\r\n(.*)READY> $`)
	return strings.ReplaceAll(out, "\r\n", "\n")
}
