package server

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// A checkpoint waits for the copies of the disk. If it cannot, the server acknowledges nothing more.
func TestCheckpointWaitsForCopies(t *testing.T) {
	testkit.NeedRoot(t, "a server opens files by handle")
	for _, result := range []error{nil, unix.ENOSPC, context.Canceled} {
		s, err := Open(Config{Dir: t.TempDir(), Log: testkit.NewLog(t, "server").Logger,
			Replicate: func(int) error { return result }})
		testkit.Must(t, err)
		if err := s.checkpoint(); !errors.Is(err, result) || s.Lost() != errors.Is(result, context.Canceled) {
			t.Errorf("with %v, a checkpoint returns %v; the server is silent: %v", result, err, s.Lost())
		}
		s.close()
	}
}

// A disk that rejects one path passes the server's own test over another. Its errors must not reach programs.
func TestRejectedPathLosesTheDisk(t *testing.T) {
	dir, err := os.Open(t.TempDir())
	testkit.Must(t, err)
	defer dir.Close()
	for _, rejects := range []bool{false, true} {
		s := &Server{state: int(dir.Fd()), config: Config{Log: slog.New(slog.DiscardHandler),
			Heirs: func() bool { return true }, Rejects: func() bool { return rejects }}}
		if s.doubt(unix.ENOENT); s.Lost() {
			t.Error("the disk is lost by ENOENT")
		}
		if s.doubt(unix.EIO); s.Lost() != rejects {
			t.Errorf("a path is rejected: %v; the disk is lost: %v", rejects, s.Lost())
		}
	}
}
