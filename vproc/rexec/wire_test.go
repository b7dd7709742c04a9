package rexec

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

func sample(term bool) *protocol.Request {
	r := &protocol.Request{Spec: proc.Spec{Argv: []string{"vi", ""}, Env: []string{"A=b"}, Dir: "/tmp", UID: 7}, Files: protocol.SplitStderr}
	if term {
		cc := make([]byte, 18)
		cc[4] = 4
		r.Term = &api.Term{Iflag: 1, Oflag: 2, Cflag: 3, Lflag: 4, Cc: cc, Rows: 5, Cols: 6}
		r.Spec.Session = true
	}
	return r
}

// A daemon that closes while the spawn daemon is unresponsive notifies the caller and refuses later requests.
func TestCloseLeaksNothing(t *testing.T) {
	defer goleak.VerifyNone(t)
	d, err := NewDaemon(DaemonConfig{Node: 1, Guests: deadSpawner{}, RunDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	testkit.Must(t, err)
	opening, err := sample(false).Append(nil)
	testkit.Must(t, err)
	call := func() (near net.Conn, done chan struct{}) {
		near, far := net.Pipe()
		done = make(chan struct{})
		go func() { defer close(done); d.runner.open(2, far) }()
		_ = near.SetDeadline(time.Now().Add(testkit.Patience))
		if _, err := near.Write(opening); err != nil {
			t.Fatal(err)
		}
		return near, done
	}
	near, done := call()
	closed := make(chan struct{})
	go func() { defer close(closed); d.Close() }()
	k, data, err := (&protocol.FrameReader{R: near}).Next()
	if err != nil || k != protocol.KindError {
		t.Fatalf("kind %d, %v", k, err)
	}
	if f, err := protocol.DecodeFailure(data); err != nil || f.Status != 255 {
		t.Errorf("%v, %v", f, err)
	}
	_ = near.Close()
	<-done
	<-closed
	near, done = call()
	if k, data, err = (&protocol.FrameReader{R: near}).Next(); err != nil || k != protocol.KindError || !bytes.Contains(data, []byte("shutting down")) {
		t.Errorf("after Close: kind %d, %q, %v", k, data, err)
	}
	_ = near.Close()
	<-done
}

type deadSpawner struct{ Spawner }

func (deadSpawner) SpawnRecorded(ctx context.Context, _ *proc.Spec, _ []*os.File,
	_ func(*os.File) *sys.Mmsg) (int32, *os.File, error) {
	<-ctx.Done()
	return 0, nil, ctx.Err()
}

func (deadSpawner) Kill() error { return nil }
