package ipc_test

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// puppet is a user process that runs testdata/puppet.py, which evaluates the lines that the test sends.
type puppet struct {
	c       *harness.Cluster
	node    id.Node
	pid     string
	in, out *os.File
	lines   *bufio.Reader
	last    string
	ended   chan struct{}
}

// startPuppet starts a puppet, after an optional command prefix. It is killed at the end of the test.
func startPuppet(c *harness.Cluster, n id.Node, by ...string) *puppet {
	c.T.Helper()
	return startPuppetOf(c, n, lab.Cmd{Args: by})
}

func startPuppetOf(c *harness.Cluster, n id.Node, cmd lab.Cmd) *puppet {
	c.T.Helper()
	script, err := os.ReadFile("testdata/puppet.py")
	testkit.Must(c.T, err)
	stdin, in, err := os.Pipe()
	testkit.Must(c.T, err)
	out, stdout, err := os.Pipe()
	testkit.Must(c.T, err)
	p := &puppet{c: c, node: n, in: in, out: out, lines: bufio.NewReader(out), ended: make(chan struct{})}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer close(p.ended)
		cmd.Args = slices.Concat(cmd.Args, []string{"/usr/bin/python3", "-Sc", string(script)})
		cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = "/", stdin, stdout, stdout
		_, _ = c.Run(ctx, n, cmd)
		_, _ = stdin.Close(), stdout.Close()
	}()
	c.T.Cleanup(func() {
		_ = in.Close()
		cancel()
		<-p.ended
		_ = out.Close()
	})
	p.pid = p.ask("os.getpid()")
	return p
}

// begin sends a line to the puppet. The methods next and then read the reply.
func (p *puppet) begin(format string, args ...any) {
	p.c.T.Helper()
	p.last = fmt.Sprintf(format, args...)
	_, err := fmt.Fprintln(p.in, p.last)
	testkit.Must(p.c.T, err)
}

func (p *puppet) next() string {
	p.c.T.Helper()
	testkit.Must(p.c.T, p.out.SetReadDeadline(time.Now().Add(testkit.Patience)))
	line, err := p.lines.ReadString('\n')
	if strings.HasPrefix(line, "Traceback") {
		line, err = p.lines.ReadString(0)
	}
	if err != nil {
		p.c.T.Fatalf("node %d: %s: %v\n%s", p.node, p.last, err, line)
	}
	return strings.TrimSpace(line)
}

func (p *puppet) then(want string) {
	p.c.T.Helper()
	if got := p.next(); got != want {
		p.c.T.Fatalf("node %d: %s: %s, want %s", p.node, p.last, got, want)
	}
}

func (p *puppet) ask(format string, args ...any) string {
	p.c.T.Helper()
	p.begin(format, args...)
	return p.next()
}

// does makes the puppet execute a statement.
func (p *puppet) does(format string, args ...any) {
	p.c.T.Helper()
	p.begin(format, args...)
	p.then("None")
}

func (p *puppet) says(expression, want string) {
	p.c.T.Helper()
	p.begin("%s", expression)
	p.then(want)
}

// comesTo evaluates an expression repeatedly until its value is want.
func (p *puppet) comesTo(expression, want string) {
	p.c.T.Helper()
	testkit.Eventually(p.c.T, fmt.Sprintf("%s is %s on node %d", expression, want, p.node), func() bool {
		return p.ask("%s", expression) == want
	})
}

// waitsIn sends a line, and returns once the puppet blocks in system call nr.
func (p *puppet) waitsIn(nr int, line string) {
	p.c.T.Helper()
	p.begin("%s", line)
	testkit.Eventually(p.c.T, "a wait in "+line, func() bool {
		return strings.HasPrefix(p.c.Must(p.node, "cat", "/proc/"+p.pid+"/syscall"), fmt.Sprint(nr, " "))
	})
}

func (p *puppet) signal(name string) { p.c.Must(p.node, "kill", "-"+name, p.pid) }

func (p *puppet) kill() {
	p.signal("KILL")
	testkit.Receive(p.c.T, "the end of process "+p.pid, p.ended)
}
