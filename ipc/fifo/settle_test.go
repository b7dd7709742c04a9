package fifo

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// An open must not overtake a close, however late that is acknowledged.
func TestAwaitClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done := make(chan struct{})
		time.AfterFunc(time.Minute, func() { close(done) })
		never := func() (bool, error) { return false, nil }
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := awaitClose(short, done, never); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without an acknowledgement: %v", err)
		}
		if closed, err := awaitClose(t.Context(), done, never); !closed || err != nil {
			t.Errorf("with a late acknowledgement: %v, %v", closed, err)
		}
	})
}
