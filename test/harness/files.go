package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

// Compile compiles the C file src into the static program out.
func Compile(t *testing.T, out string, src string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	args = append([]string{"-std=gnu11", "-Wall", "-Wextra", "-Werror", "-O1", "-static", "-pthread", "-o", out, src},
		args...)
	if msg, err := exec.CommandContext(ctx, "gcc", args...).CombinedOutput(); err != nil {
		t.Fatal(fmt.Errorf("%s: %w\n%s", src, err, msg))
	}
}

// Install copies files from testdata to /srv in a lab with one root. It compiles C files.
func (c *Cluster) Install(names ...string) {
	c.T.Helper()
	for _, name := range names {
		text, err := os.ReadFile("testdata/" + name)
		testkit.Must(c.T, err)
		script := "cat >/srv/" + name
		if program, is := strings.CutSuffix(name, ".c"); is {
			script = "gcc -O2 -mavx -pthread -w -xc - -o /srv/" + program
		}
		if got := c.RunLogin(1, string(text), "sh", "-c", script); got.Status != 0 {
			c.T.Fatalf("%+v", got)
		}
	}
}

// HostScript runs a script in a directory of the host, with the binary under test in $ssi, and returns its trimmed
// output.
func HostScript(t *testing.T, dir, script string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-ec", script)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "ssi="+Binary())
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// NeedProgram skips the test if the host lacks a program.
func (c *Cluster) NeedProgram(program string) {
	if _, err := exec.LookPath(program); err != nil {
		c.T.Skipf("skipped: %v", err)
	}
}

// CopyProgram copies an executable file, creating the target's directory.
func CopyProgram(from, to string) error {
	b, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, b, 0o755)
}

// CreateFile creates a file that contains text, and opens it for reading and writing at offset 0.
func CreateFile(t *testing.T, path, text string) *os.File {
	t.Helper()
	testkit.Must(t, os.WriteFile(path, []byte(text), 0o644))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	testkit.Must(t, err)
	return f
}

// ReadFile returns the whole content of f.
func ReadFile(t *testing.T, f *os.File) string {
	t.Helper()
	b, err := os.ReadFile(f.Name())
	testkit.Must(t, err)
	return string(b)
}
