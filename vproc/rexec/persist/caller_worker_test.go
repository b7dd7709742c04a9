package persist

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

func callerWithWorkers(t *testing.T) *Caller {
	t.Helper()
	testkit.NeedRoot(t, "a worker needs CAP_SYS_PTRACE")
	c := createCaller(t, &protocol.Progress{})
	c.stage(reading)
	return c
}

// startCopy runs copyUntilKilled.
func startCopy(t *testing.T, c *Caller, input, output *os.File) (kill func()) {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env, cmd.ExtraFiles = []string{daemonEnv + "=1"}, c.files
	cmd.Stdin, cmd.Stdout, cmd.Stderr = input, output, os.Stderr
	testkit.Must(t, cmd.Start())
	kill = func() { _, _ = cmd.Process.Kill(), cmd.Wait() }
	t.Cleanup(kill)
	return kill
}

func packetPair(t *testing.T) (a, b *os.File) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	a, b = os.NewFile(uintptr(fds[0]), "socket"), os.NewFile(uintptr(fds[1]), "socket")
	t.Cleanup(func() { closeAll([]*os.File{a, b}) })
	return a, b
}

func TestWorkersSurviveKills(t *testing.T) {
	c := callerWithWorkers(t)
	feed, input := packetPair(t)
	output, err := os.OpenFile(filepath.Join(t.TempDir(), "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	testkit.Must(t, err)
	defer func() { _ = output.Close() }()
	var want []byte
	for range 40 {
		kill := startCopy(t, c, input, output)
		for range 50 { // more than the socket holds, so the daemon is busy when it is killed
			block := make([]byte, 9000)
			_, _ = rand.Read(block)
			_, err := feed.Write(block)
			testkit.Must(t, err)
			want = append(want, block...)
		}
		kill()
	}
	startCopy(t, c, input, output)
	testkit.Eventually(t, "an exact copy", func() bool {
		got, _ := os.ReadFile(output.Name())
		return bytes.Equal(got, want)
	})
}

// orphanWorker returns a Caller whose daemon was killed while its worker was waiting for data from feed.
func orphanWorker(t *testing.T) (c *Caller, feed *os.File) {
	t.Helper()
	c = callerWithWorkers(t)
	feed, input := packetPair(t)
	r, w := pipe(t)
	kill := startCopy(t, c, input, w)
	closeAll([]*os.File{input, w})
	testkit.Eventually(t, "a read", func() bool { _, running := c.head.receipts[reading].Result(); return running })
	kill()
	_, err := io.ReadAll(r) // the worker must not hold the daemon's other files
	testkit.Must(t, err)
	return c, feed
}

func TestBlockedWorkerCompletesRead(t *testing.T) {
	c, feed := orphanWorker(t)
	if !c.Settle([3]*os.File{}) {
		t.Fatal("cannot resume")
	}
	_, _ = feed.WriteString("late")
	if data, eof, err := c.Unsent(); string(data) != "late" || eof || err != nil {
		t.Errorf("got %q, %v, %v", data, eof, err)
	}
}

func TestBlockedWorkerEndsWithCaller(t *testing.T) {
	c, feed := orphanWorker(t)
	c.Finish(0)
	if _, err := feed.WriteString("late"); !errors.Is(err, unix.EPIPE) {
		t.Errorf("the input is still open: %v", err)
	}
}

func TestKilledWorkerIsNotEOF(t *testing.T) {
	c, _ := orphanWorker(t)
	testkit.Must(t, sys.KillWorkers(c.memory, int64(reading)))
	_, eof, err := c.Unsent()
	if p := c.Progress(); eof || !errors.Is(err, ErrUnknown) || !p.Torn() {
		t.Errorf("EOF %v, error %v, progress %+v", eof, err, p)
	}
}

func TestSkippedWriteDoesNotCountForNextFrame(t *testing.T) {
	c := callerWithWorkers(t)
	r, w := pipe(t)
	c.Received(protocol.Frame(protocol.KindTTYOutput, 'a'))
	c.update(func(s *callerState) { s.transfers[writing] = transfer{method: byWorker} })
	testkit.Must(t, c.head.receipts[writing].Make(new(sys.WriteCall(int(w.Fd()), []byte("a")))))
	c.Handled(func(*protocol.Progress) {})
	c.Received(protocol.Frame(protocol.KindStdout, 'b'))
	testkit.Must(t, writeFrame(c, int(w.Fd())))
	if n := sys.Unread(int(r.Fd())); n != 2 {
		t.Errorf("%d bytes were written", n)
	}
}

func TestIdleWorkerExits(t *testing.T) {
	c := callerWithWorkers(t)
	r, w := packetPair(t)
	c.Received(protocol.Frame(protocol.KindStdout, 'a'))
	testkit.Must(t, writeFrame(c, int(w.Fd())))
	_ = w.Close()
	testkit.Eventually(t, "a hangup", func() bool { return sys.Events(int(r.Fd()), 0)&unix.POLLHUP != 0 })
}
