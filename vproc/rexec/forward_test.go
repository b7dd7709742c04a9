package rexec

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"ssi/internal/resume"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

// A late frame for a finished command is not mistaken for the start of the next command on the stream.
func TestLateFrameOfPreviousCommand(t *testing.T) {
	dir := t.TempDir()
	l, err := net.Listen("unix", filepath.Join(dir, socketName))
	testkit.Must(t, err)
	defer l.Close()
	opening, err := sample(false).Append(nil)
	testkit.Must(t, err)
	got := make(chan []byte, 1)
	go func() { // a fake rexecd, which exits when l is closed
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			b := make([]byte, 3+len(opening))
			_ = conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
			if _, err := io.ReadFull(conn, b[:3]); err == nil && b[0] == protocol.ConnCommand {
				_, _ = io.ReadFull(conn, b[3:])
				got <- b[3:]
			}
			_ = conn.Close()
		}
	}()
	s, err := NewServer(Config{Node: 1, Guests: deadSpawner{}, RunDir: dir, Log: slog.New(slog.DiscardHandler)})
	testkit.Must(t, err)
	defer s.Close()
	near, far := net.Pipe()
	done := make(chan struct{})
	go func() { defer close(done); s.HandleStreams(t.Context(), 2, far) }()
	_ = near.SetDeadline(time.Now().Add(protocol.OpenTimeout))
	if _, err := near.Write(append(protocol.Frame(protocol.KindGone|protocol.Loose, 0, 0, 0, 9), opening...)); err != nil {
		t.Fatal(err)
	}
	if b := <-got; !bytes.Equal(b, opening) {
		t.Errorf("rexecd got %q, want %q", b, opening)
	}
	_ = near.Close()
	<-done
}

// writeLog records each write.
type writeLog [][]byte

func (w *writeLog) Write(b []byte) (int, error) {
	*w = append(*w, bytes.Clone(b))
	return len(b), nil
}

// Frames that have arrived together leave in one write, and none waits for an incomplete one.
func TestCopyFramesBatches(t *testing.T) {
	exit, closed := protocol.ExitFrame(0), protocol.Frame(protocol.KindClosed)
	large := protocol.Frame(protocol.KindStdout, make([]byte, 4000)...)
	first := slices.Concat(exit, closed)
	var got writeLog
	err := copyFrames(&got, io.MultiReader(bytes.NewReader(slices.Concat(first, large[:9])),
		bytes.NewReader(large[9:]), bytes.NewReader(slices.Concat(exit, []byte{0, 0, 0, 0}))))
	if !errors.Is(err, resume.ErrFrame) || !slices.EqualFunc(got, writeLog{first, large, exit}, bytes.Equal) {
		t.Errorf("writes %x, error %v", got, err)
	}
}
