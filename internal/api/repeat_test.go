package api

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"ssi/internal/testkit"
)

func TestAskRepeats(t *testing.T) {
	var crashes atomic.Int32
	s := testServer()
	s.Handle("test.Crash", func(_ context.Context, c *Call) error {
		if crashes.Add(-1) >= 0 {
			return c.conn.Close()
		}
		return c.Reply(echo{})
	})
	path := testkit.Serve(t, s)
	for n, want := range map[int32]error{2: nil, maxTries: ErrEnded} {
		crashes.Store(n)
		if err := Ask(t.Context(), path, "test.Crash", echo{}, nil); !errors.Is(err, want) {
			t.Errorf("after %d crashes: got %v, want %v", n, err, want)
		}
	}
}
