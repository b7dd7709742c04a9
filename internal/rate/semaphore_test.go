package rate

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

func TestSemaphoreWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, results := NewSemaphore(16, 4), make(chan error, 32)
		ctx, cancel := context.WithCancel(t.Context())
		acquire := func(uid uint32, n int) {
			for range n {
				go func() { results <- s.Acquire(ctx, uid) }()
			}
		}
		expect := func(n int, want error) {
			t.Helper()
			if synctest.Wait(); len(results) != n {
				t.Fatalf("%d calls have returned, want %d", len(results), n)
			}
			for range n {
				if err := <-results; !errors.Is(err, want) {
					t.Fatalf("got %v, want %v", err, want)
				}
			}
		}
		acquire(1, 15)
		expect(12, nil)
		acquire(1, 1)
		expect(1, ErrQueueFull)
		s.Release(1)
		expect(1, nil)
		acquire(2, 4)
		expect(3, nil)
		acquire(0, 1)
		expect(1, nil)
		s.Release(0)
		expect(0, nil)
		s.Release(2) // the first user's older requests are beyond that user's share
		expect(1, nil)
		cancel()
		expect(2, context.Canceled)
		if s.held.total != 15 || s.waiting.total+len(s.queue.turns)+len(s.queue.items) != 0 {
			t.Errorf("held %v, waiting %v, queue %v", s.held, s.waiting, s.queue)
		}
	})
}
