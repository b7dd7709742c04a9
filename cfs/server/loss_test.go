package server

import (
	"context"
	"errors"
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
