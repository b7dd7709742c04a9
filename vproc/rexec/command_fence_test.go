package rexec

import (
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"ssi/internal/proc"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

// A slow start can create its process after the node was declared dead and has killed all commands.
func TestStartAcrossFence(t *testing.T) {
	d, err := NewDaemon(DaemonConfig{Node: 1, Guests: deadSpawner{}, RunDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	testkit.Must(t, err)
	defer d.Close()
	c := d.runner.newCommand(2, &protocol.Request{Spec: proc.Spec{Argv: []string{"job"}}})
	if f := d.runner.admit(c); f != nil {
		t.Fatal(f)
	}
	defer d.runner.dismiss(c)
	d.Fence("it was declared dead")
	d.unfence()

	placeholder, fd := exec.Command("sleep", "1000"), -1
	placeholder.SysProcAttr = &syscall.SysProcAttr{PidFD: &fd}
	testkit.Must(t, placeholder.Start())
	pidfd := os.NewFile(uintptr(fd), "pidfd")
	defer pidfd.Close()
	c.journalBeforeExec(pidfd)
	testkit.Must(t, placeholder.Process.Signal(syscall.SIGTERM))
	if err := placeholder.Wait(); err == nil || err.Error() != "signal: killed" {
		t.Errorf("the process would have executed the program; it ended with %v", err)
	}
	if f := c.start(t.Context()); f == nil || !strings.Contains(f.Error(), "lost contact") {
		t.Errorf("a start without a placeholder returned %v", f)
	}
}
