package trampoline

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

// prepare returns a trampoline for s, and a command that executes it.
func prepare(t *testing.T, s *proc.Spec, control int) (Trampoline, *exec.Cmd) {
	program, run, err := New(s, FD, control)
	testkit.Must(t, err)
	t.Cleanup(func() { program.File.Close() })
	return program, &exec.Cmd{Path: run.Path, Args: run.Argv, Env: run.Env, Dir: run.Dir, ExtraFiles: []*os.File{program.File}}
}

func TestLookup(t *testing.T) {
	dir := t.TempDir()
	testkit.Must(t, os.MkdirAll(dir+"/first/directory", 0o755))
	testkit.WriteFile(t, dir+"/first/denied", "", 0o644)
	testkit.WriteFile(t, dir+"/first/script", "", 0o644)
	testkit.WriteFile(t, dir+"/script", "echo $0 $# $1", 0o755)
	env := []string{"A=b c", "PATH=" + strings.Repeat("/missing:", 1000) + "/etc/passwd:first::/bin"}
	for _, test := range []struct {
		argv      []string
		path, sub string
		want      string
	}{
		{argv: []string{"sh", "-c", "echo $0 $A; pwd; test -e /proc/$$/fd/3 || echo closed"}, want: "sh b c " + dir + " closed"},
		{argv: []string{"name", "-c", "echo $0"}, path: "/bin/sh", want: "name"},
		{argv: []string{"script", "x"}, want: "./script 1 x"},
		{argv: []string{"./script"}, want: "./script 0"},
		{argv: []string{"script"}, path: "./script", want: "127 exec ./script ENOEXEC"},
		{argv: []string{"missing"}, want: "127 exec missing ENOENT"},
		{argv: []string{"directory"}, want: "127 exec directory ENOENT"},
		{argv: []string{"denied"}, want: "127 exec denied EACCES"},
		{argv: []string{"first/directory"}, want: "127 exec first/directory EACCES"},
		{argv: []string{"script/x"}, want: "127 exec script/x ENOTDIR"},
		{argv: []string{"sh"}, sub: "/missing", want: "126 chdir " + dir + "/missing ENOENT"},
	} {
		s := &proc.Spec{Argv: test.argv, Path: test.path, Env: env, Dir: dir + test.sub}
		program, cmd := prepare(t, s, 1)
		out, err := cmd.Output()
		got := strings.Join(strings.Fields(string(out)), " ")
		if f := program.Failure(s); f != nil {
			got = fmt.Sprint(cmd.ProcessState.ExitCode(), " ", f.Op, " ", f.Path, " ", unix.ErrnoName(f.Errno))
			if want := f.Append([]byte{proc.MsgFailed}); string(out) != string(want) {
				t.Errorf("%q reported %q, want %q", test.argv, out, want)
			}
		}
		if got != test.want {
			t.Errorf("%q: got %q (%v), want %q", test.argv, got, err, test.want)
		}
	}
}

func TestHold(t *testing.T) {
	for _, start := range []bool{true, false} {
		program, cmd := prepare(t, &proc.Spec{Argv: []string{"echo", "ran"}, Dir: "/"}, 0)
		decide, err := program.Hold()
		testkit.Must(t, err)
		stdout, err := cmd.StdoutPipe()
		testkit.Must(t, err)
		testkit.Must(t, cmd.Start())
		testkit.Eventually(t, "the trampoline waits", func() bool {
			call, _ := proc.File(cmd.Process.Pid, "syscall")
			return Runs(cmd.Process.Pid) && strings.HasPrefix(string(call), fmt.Sprint(unix.SYS_FLOCK, " "))
		})
		decide(start)
		out, _ := io.ReadAll(stdout)
		if err := cmd.Wait(); (string(out) == "ran\n") != start || (err == nil) != start {
			t.Errorf("after decide(%v): %q, %v", start, out, err)
		}
		if program.Cancel() == start || program.Canceled() == start {
			t.Errorf("after decide(%v), the state is %#x", start, program.state())
		}
	}
}
