package rexec

import (
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"ssi/internal/resume"
	"ssi/vproc/rexec/protocol"
)

// TestDelayedRequests checks requests that TCP delivers after their caller has repeated them on another connection.
func TestDelayedRequests(t *testing.T) {
	env := &daemonEnv{handlers: newHandlers(1, ""), log: slog.New(slog.DiscardHandler)}
	table := &sessionTable{daemonEnv: env, procs: &processTable{daemonEnv: env}}
	if err := table.openHistory(t.TempDir() + "/tokens"); err != nil {
		t.Fatal(err)
	}
	defer table.history.Close()
	newCommand := func() *command {
		return &command{from: 2, req: &protocol.Request{Session: protocol.Session{Token: [16]byte{1}}}}
	}
	connect := func() net.Conn {
		ours, theirs := net.Pipe()
		t.Cleanup(func() { _ = ours.Close() })
		go func() { _, _ = io.Copy(io.Discard, theirs) }()
		return ours
	}
	running, stream := newCommand(), confirmedStream(t, 100)
	table.restore(running, stream)
	if err := stream.Attach(connect(), 100); err != nil {
		t.Fatal(err)
	}
	if table.bind(newCommand(), connect(), func() {}) {
		t.Error("a running command was started again")
	}
	if _, err := stream.Write(protocol.Frame(protocol.KindStdout, 'x')); err != nil {
		t.Errorf("the request ended the running command: %v", err)
	}
	table.unbind(running)
	if table.bind(newCommand(), connect(), func() {}) {
		t.Error("a finished command was started again")
	}
}

// TestNewSessionIsNotProbed checks that a caller has its full time to connect to a new session. A caller
// outside the PID namespace would otherwise count as gone.
func TestNewSessionIsNotProbed(t *testing.T) {
	for _, stream := range []*resume.Stream{{}, resume.Inherit(0)} {
		before := time.Now()
		since, lost := stream.Lost()
		if again, _ := stream.Lost(); !lost || since.Before(before) || !again.Equal(since) {
			t.Errorf("lost: %v, since %v and then since %v", lost, since, again)
		}
	}
}

// confirmedStream returns a disconnected stream whose peer has confirmed n bytes.
func confirmedStream(t *testing.T, n uint64) *resume.Stream {
	t.Helper()
	stream := resume.Inherit(0)
	conn, _ := net.Pipe()
	if err := stream.Attach(conn, n); err != nil {
		t.Fatal(err)
	}
	stream.Detach()
	return stream
}
