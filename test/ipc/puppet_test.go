package test

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// puppet is a user's process of testdata/puppet.py.
type puppet struct {
	c       *cluster
	node    id.Node
	pid     string
	in, out *os.File
	lines   *bufio.Reader
	last    string
	ended   chan struct{}
}

// in is the same lab for a subtest.
func (c *cluster) in(t *testing.T) *cluster { return &cluster{c.Lab, t} }

// puppet starts one, by a command if there is any. It is killed at the end of the test.
func (c *cluster) puppet(n id.Node, by ...string) *puppet {
	c.t.Helper()
	return c.puppetOf(n, lab.Cmd{Args: by})
}

func (c *cluster) puppetOf(n id.Node, cmd lab.Cmd) *puppet {
	c.t.Helper()
	script, err := os.ReadFile("testdata/puppet.py")
	testkit.Must(c.t, err)
	stdin, in, err := os.Pipe()
	testkit.Must(c.t, err)
	out, stdout, err := os.Pipe()
	testkit.Must(c.t, err)
	p := &puppet{c: c, node: n, in: in, out: out, lines: bufio.NewReader(out), ended: make(chan struct{})}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer close(p.ended)
		cmd.Args = slices.Concat(cmd.Args, []string{"/usr/bin/python3", "-Sc", string(script)})
		cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = "/", stdin, stdout, stdout
		_, _ = c.Run(ctx, n, cmd)
		_, _ = stdin.Close(), stdout.Close()
	}()
	c.t.Cleanup(func() {
		_ = in.Close()
		cancel()
		<-p.ended
		_ = out.Close()
	})
	p.pid = p.ask("os.getpid()")
	return p
}

// begin gives it a line, whose answer is for next or then.
func (p *puppet) begin(format string, args ...any) {
	p.c.t.Helper()
	p.last = fmt.Sprintf(format, args...)
	_, err := fmt.Fprintln(p.in, p.last)
	testkit.Must(p.c.t, err)
}

func (p *puppet) next() string {
	p.c.t.Helper()
	testkit.Must(p.c.t, p.out.SetReadDeadline(time.Now().Add(testkit.Patience)))
	line, err := p.lines.ReadString('\n')
	if strings.HasPrefix(line, "Traceback") {
		line, err = p.lines.ReadString(0)
	}
	if err != nil {
		p.c.t.Fatalf("node %d: %s: %v\n%s", p.node, p.last, err, line)
	}
	return strings.TrimSpace(line)
}

func (p *puppet) then(want string) {
	p.c.t.Helper()
	if got := p.next(); got != want {
		p.c.t.Fatalf("node %d: %s: %s, want %s", p.node, p.last, got, want)
	}
}

func (p *puppet) ask(format string, args ...any) string {
	p.c.t.Helper()
	p.begin(format, args...)
	return p.next()
}

// does has it carry out a statement.
func (p *puppet) does(format string, args ...any) {
	p.c.t.Helper()
	p.begin(format, args...)
	p.then("None")
}

func (p *puppet) says(expression, want string) {
	p.c.t.Helper()
	p.begin("%s", expression)
	p.then(want)
}

// comesTo asks until it says what is wanted.
func (p *puppet) comesTo(expression, want string) {
	p.c.t.Helper()
	testkit.Eventually(p.c.t, fmt.Sprintf("%s is %s on node %d", expression, want, p.node), func() bool {
		return p.ask("%s", expression) == want
	})
}

// waitsIn gives it a line, and returns when it sleeps in the system call of a number.
func (p *puppet) waitsIn(nr int, line string) {
	p.c.t.Helper()
	p.begin("%s", line)
	testkit.Eventually(p.c.t, "a wait in "+line, func() bool {
		return strings.HasPrefix(p.c.do(p.node, "cat", "/proc/"+p.pid+"/syscall"), fmt.Sprint(nr, " "))
	})
}

func (p *puppet) signal(name string) { p.c.do(p.node, "kill", "-"+name, p.pid) }

func (p *puppet) kill() {
	p.signal("KILL")
	testkit.Receive(p.c.t, "the end of process "+p.pid, p.ended)
}
