package rexec

import (
	"io"
	"net"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/wire"
	"ssi/vproc/place"
	"ssi/vproc/rexec/protocol"
)

// A stopped caller is continued on request, but only if it is the command's surrogate.
func TestHandleCallers(t *testing.T) {
	cmd := exec.Command("sleep", "1000")
	testkit.Must(t, cmd.Start())
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	caller := int32(cmd.Process.Pid)
	fd, err := unix.PidfdOpen(int(caller), 0)
	testkit.Must(t, err)
	defer func() { _ = unix.Close(fd) }()
	var st unix.Stat_t
	testkit.Must(t, unix.Fstat(fd, &st))
	b := protocol.Session{Caller: caller, Inode: st.Ino}
	s := &Server{c: Config{Places: place.New(1)}}
	ask := func(wake bool) byte {
		here, there := net.Pipe()
		done := make(chan struct{})
		go func() { defer close(done); s.HandleCallers(wire.Append(nil, b)[protocol.TokenSize:], there) }()
		var answer [1]byte
		_, err := io.ReadFull(here, answer[:])
		testkit.Must(t, err)
		if wake {
			_, err = here.Write([]byte{protocol.CallerAlive})
			testkit.Must(t, err)
		}
		_ = here.Close()
		<-done
		return answer[0]
	}
	if got := ask(false); got != protocol.CallerAlive {
		t.Errorf("one that runs: %d", got)
	}
	testkit.Must(t, cmd.Process.Signal(unix.SIGSTOP))
	testkit.Eventually(t, "it is stopped", func() bool { return protocol.IsStopped(caller) })
	if got := ask(false); got != protocol.CallerAlive {
		t.Errorf("a stopped one that is no surrogate: %d", got)
	}
	s.c.Places.Away(id.PID(caller), 2)
	if got := ask(false); got != protocol.CallerStopped || !protocol.IsStopped(caller) {
		t.Errorf("a stopped surrogate whose command is stopped: %d", got)
	}
	if got := ask(true); got != protocol.CallerStopped {
		t.Errorf("a stopped surrogate: %d", got)
	}
	testkit.Eventually(t, "it goes on", func() bool { return !protocol.IsStopped(caller) })
	b.Inode++
	if got := ask(false); got != protocol.CallerGone {
		t.Errorf("another life of its PID: %d", got)
	}
}
