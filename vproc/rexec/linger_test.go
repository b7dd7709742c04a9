package rexec_test

import (
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"ssi/internal/testkit"
)

// The caller exits with the command even if other processes hold the outputs. Their output still arrives, and their
// writes fail once there is no reader.
func TestOutputsOutliveTheCommand(t *testing.T) {
	base := t.TempDir()
	m := boot(t, base, 1)
	boot(t, base, 2)
	later := func(name string) (wait string, now func()) {
		path := filepath.Join(base, name)
		return "while ! [ -e " + path + " ]; do sleep 0.02; done; ", func() {
			if err := os.WriteFile(path, nil, 0o600); err != nil {
				t.Error(err)
			}
		}
	}
	t.Run("pipe", func(t *testing.T) {
		wait, now := later("pipe")
		cmd := m.onnode(2, "sh", "-c", "("+wait+"echo late) & echo first; exit 3")
		r, w, err := os.Pipe()
		testkit.Must(t, err)
		cmd.Stdout, cmd.Stderr = w, w
		testkit.Must(t, cmd.Start())
		_ = w.Close()
		_ = cmd.Wait()
		if code := cmd.ProcessState.ExitCode(); code != 3 {
			t.Errorf("status %d", code)
		}
		now()
		if out, err := io.ReadAll(r); string(out) != "first\nlate\n" {
			t.Errorf("%q, %v", out, err)
		}
	})
	t.Run("only errors", func(t *testing.T) {
		wait, now := later("errors")
		r := start(t, m, 2, "("+wait+"echo late >&2) >/dev/null & echo ready")
		if rest, err := io.ReadAll(r.out); len(rest) > 0 || err != nil {
			t.Errorf("%q, %v", rest, err)
		}
		now()
		if errs, status := r.wait(); errs != "late\n" || status != 0 {
			t.Errorf("%q, %d", errs, status)
		}
	})
	t.Run("file", func(t *testing.T) {
		wait, now := later("file")
		out, err := os.Create(base + "/out")
		testkit.Must(t, err)
		defer out.Close()
		cmd := m.onnode(2, "sh", "-c", "("+wait+"echo late) & echo first")
		cmd.Stdout = out
		testkit.Must(t, cmd.Run())
		now()
		testkit.Eventually(t, "the late line", func() bool {
			b, _ := os.ReadFile(base + "/out")
			return string(b) == "first\nlate\n"
		})
	})
	t.Run("killed", func(t *testing.T) {
		sleep, lives := mark(50)
		cmd := m.onnode(2, "sh", "-c", "setsid "+sleep+"; :")
		r, w, err := os.Pipe()
		testkit.Must(t, err)
		defer r.Close()
		cmd.Stdout, cmd.Stderr = w, w
		testkit.Must(t, cmd.Start())
		_ = w.Close()
		testkit.Eventually(t, "sleep runs", lives)
		signalOnnode(t, cmd, syscall.SIGTERM)
		_ = cmd.Wait()
		if !lives() {
			t.Error("its end was awaited, or it ended too")
		}
	})
	t.Run("nobody reads", func(t *testing.T) {
		wait, now := later("unread")
		r := start(t, m, 2, "("+wait+"sh -c 'while echo more; do sleep 0.02; done'; echo >"+base+"/told) 2>/dev/null & echo ready")
		if err := r.cmd.Wait(); err != nil { // which closes the pipe
			t.Error(err)
		}
		now()
		testkit.Eventually(t, "the writer is told", func() bool {
			_, err := os.Stat(base + "/told")
			return err == nil
		})
	})
}
