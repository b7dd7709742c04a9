package harness

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// Result is the output and exit status of a command.
type Result struct {
	Stdout, Stderr string
	Status         int
}

// Nobody returns a command prefix that selects user and group 65534, without supplementary groups.
func Nobody() []string {
	return []string{"setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"}
}

// Try runs a command on the console of node n, and returns its combined output and exit status. The console works
// even while the node is fenced.
func (c *Cluster) Try(n id.Node, args ...string) (string, int) {
	c.T.Helper()
	out, status, err := c.Console(c.Context(), n, args...)
	if err != nil {
		c.T.Fatalf("node %d: %s: %v\n%s", n, strings.Join(args, " "), err, out)
	}
	return string(out), status
}

// Must is like Try, but ends the test if the command fails.
func (c *Cluster) Must(n id.Node, args ...string) string {
	c.T.Helper()
	out, status := c.Try(n, args...)
	if status != 0 {
		c.T.Fatalf("node %d: %s: status %d\n%s", n, strings.Join(args, " "), status, out)
	}
	return out
}

// MustFail runs a command on the console of node n, and checks its exit status and that its output contains all the
// strings.
func (c *Cluster) MustFail(n id.Node, status int, says []string, args ...string) {
	c.T.Helper()
	out, got := c.Try(n, args...)
	if got != status {
		c.T.Errorf("node %d: %s: status %d, want %d\n%s", n, strings.Join(args, " "), got, status, out)
	}
	for _, s := range says {
		if !strings.Contains(out, s) {
			c.T.Errorf("node %d: %s said %q, which lacks %q", n, strings.Join(args, " "), out, s)
		}
	}
}

// RunConsole runs a command on the console of node n, with the given standard input.
func (c *Cluster) RunConsole(n id.Node, stdin string, args ...string) Result {
	c.T.Helper()
	return c.RunCommand(n, true, stdin, args...)
}

// RunLogin is like RunConsole, but runs the command in the process space, as a login does.
func (c *Cluster) RunLogin(n id.Node, stdin string, args ...string) Result {
	c.T.Helper()
	return c.RunCommand(n, false, stdin, args...)
}

// RunCommand runs a command on node n, on the console or in the process space.
func (c *Cluster) RunCommand(n id.Node, console bool, stdin string, args ...string) Result {
	c.T.Helper()
	dir := c.T.TempDir()
	in := CreateFile(c.T, filepath.Join(dir, "in"), stdin)
	out, errs := CreateFile(c.T, filepath.Join(dir, "out"), ""), CreateFile(c.T, filepath.Join(dir, "err"), "")
	defer func() { _, _, _ = in.Close(), out.Close(), errs.Close() }()
	status, err := c.Run(c.Context(), n,
		lab.Cmd{Args: args, Stdin: in, Stdout: out, Stderr: errs, Dir: "/", Console: console})
	if err != nil {
		c.T.Fatalf("node %d: %s: %v\nstdout %.4000q\nstderr %.4000q", n, strings.Join(args, " "), err,
			ReadFile(c.T, out), ReadFile(c.T, errs))
	}
	return Result{ReadFile(c.T, out), ReadFile(c.T, errs), status}
}

// Script runs a script with sh -e in the process space of node n, and returns its trimmed output. It ends the test if
// the script fails.
func (c *Cluster) Script(n id.Node, script string) string {
	c.T.Helper()
	got := c.RunLogin(n, "", "sh", "-ec", script)
	if got.Status != 0 {
		c.T.Fatalf("node %d: %s: %+v", n, script, got)
	}
	return strings.TrimSpace(got.Stdout)
}

// Expect runs a script in the process space of node 1, as root or after the command prefix user. The script must
// succeed, write nothing to standard error, and print a match of the regular expression stdout.
func (c *Cluster) Expect(user []string, script, stdout string) {
	c.T.Helper()
	c.ExpectStatus(user, script, 0, stdout, `^$`)
}

// ExpectStatus is like Expect, but takes the exit status and a regular expression for standard error.
func (c *Cluster) ExpectStatus(user []string, script string, status int, stdout, stderr string) {
	c.T.Helper()
	got := c.RunLogin(1, "", slices.Concat(user, []string{"sh", "-c", script})...)
	if got.Status != status || !regexp.MustCompile(stdout).MatchString(got.Stdout) ||
		!regexp.MustCompile(stderr).MatchString(got.Stderr) {
		// The script is last, because the summary of a test run has only the first lines of a message.
		c.T.Errorf("status %d, want %d\nstdout %q\n  want %q\nstderr %q\n  want %q\nscript: %s",
			got.Status, status, got.Stdout, stdout, got.Stderr, stderr, script)
	}
}

// ExpectEqual fails the test if got differs from want.
func (c *Cluster) ExpectEqual(what, got, want string) {
	c.T.Helper()
	if got != want {
		c.T.Errorf("%s: %q, want %q", what, got, want)
	}
}

// ExpectOneLine fails the test unless out is exactly one line.
func ExpectOneLine(t *testing.T, what, out string) {
	t.Helper()
	if out = strings.TrimSpace(out); out == "" || strings.Contains(out, "\n") {
		t.Errorf("%s: want one line, got %q", what, out)
	}
}

// WaitOutput repeats a script in the process space of node n until its output contains text.
func (c *Cluster) WaitOutput(n id.Node, script, text string) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("node %d: %s prints %q", n, script, text), func() bool {
		return strings.Contains(c.RunLogin(n, "", "sh", "-c", script).Stdout, text)
	})
}

// WaitConsoleOutput is like WaitOutput, but uses the console, which works without the shared root.
func (c *Cluster) WaitConsoleOutput(n id.Node, script, text string) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("node %d: %s prints %q", n, script, text), func() bool {
		out, _, _ := c.Console(c.Context(), n, "sh", "-c", script)
		return strings.Contains(string(out), text)
	})
}

// WaitMatch repeats a script in the process space of node n until its output matches the regular expression want.
func (c *Cluster) WaitMatch(n id.Node, script, want string) {
	c.T.Helper()
	said, right := "", false
	defer func() {
		if !right {
			c.T.Logf("node %d: %s: %s", n, script, said)
		}
	}()
	testkit.Eventually(c.T, fmt.Sprintf("%q of %s", want, script), func() bool {
		out, _, err := c.Exec(c.Context(), n, "sh", "-c", script)
		if said = string(out); err != nil { // for example, while systemd restarts
			said = err.Error()
		}
		right = err == nil && regexp.MustCompile(want).MatchString(said)
		return right
	})
}

// StartJob starts a script in the background on node n. Its output and then its exit status go to /run/NAME.
func (c *Cluster) StartJob(n id.Node, name, script string) {
	c.T.Helper()
	// The file is emptied before the fork, so that the caller never finds it missing or reads an earlier job's output.
	got := c.RunLogin(n, "", "sh", "-c", `: >/run/$0; exec "$@"`, name, "setsid", "-f", "sh", "-c",
		`exec </dev/null >/run/$0 2>&1; sh -ec "$1"; echo status $?`, name, script)
	if got.Status != 0 {
		c.T.Fatalf("node %d: %s: %+v", n, script, got)
	}
}

// WaitJob waits until a script started by StartJob has succeeded, and returns its output.
// The job itself must not print "status ".
func (c *Cluster) WaitJob(n id.Node, name string) string {
	c.T.Helper()
	var out string
	testkit.Eventually(c.T, name+" ends", func() bool {
		out = c.Must(n, "cat", "/run/"+name)
		return strings.Contains(out, "status ")
	})
	said, ok := strings.CutSuffix(out, "status 0\n")
	if !ok {
		c.T.Fatalf("node %d: %s: %s", n, name, out)
	}
	return strings.TrimSpace(said)
}

// WaitProcesses waits until node n has want processes with exactly this command line.
func (c *Cluster) WaitProcesses(n id.Node, line string, want int) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("%d processes %q on node %d", want, line, n), func() bool {
		out, _ := c.Try(n, "pgrep", "-c", "-xf", line)
		return strings.TrimSpace(out) == fmt.Sprint(want)
	})
}

// WaitStopped waits until the only process with this command line on node n is stopped or, if want is false, not
// stopped.
func (c *Cluster) WaitStopped(n id.Node, line string, want bool) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("%q on node %d is stopped: %v", line, n, want), func() bool {
		out, _ := c.Try(n, "sh", "-c", fmt.Sprintf("ps -o stat= -p $(pgrep -xf '%s')", line))
		return out != "" && strings.HasPrefix(out, "T") == want
	})
}

// WaitFrozen waits until the newest process with this command line on node n is in a frozen cgroup.
func (c *Cluster) WaitFrozen(n id.Node, line string) {
	c.T.Helper()
	c.WaitConsoleOutput(n, fmt.Sprintf(`cgroup=$(sed -n 's/^0:://p' /proc/$(pgrep -nxf '%s')/cgroup)
		cat $(findmnt -fnt cgroup2 -o TARGET)$cgroup/cgroup.events`, line), "frozen 1")
}
