package rate

import (
	"context"
	"errors"
	"slices"
	"sync"
)

// ErrQueueFull is returned by Semaphore.Acquire if the user has too many waiting requests.
var ErrQueueFull = errors.New("too many requests are waiting")

// Semaphore divides a resource like Shares, but a user who has no share left waits. It is safe for concurrent use.
type Semaphore struct {
	limit, maxWaiting int

	mu            sync.Mutex
	held, waiting Shares
	queue         fairQueue[waiter]
}

type waiter struct {
	units   int
	granted chan struct{}
}

// NewSemaphore returns a semaphore with limit units. Users also share the maxWaiting places in its queue.
func NewSemaphore(limit, maxWaiting int) *Semaphore {
	return &Semaphore{limit: limit, maxWaiting: maxWaiting}
}

// Acquire takes a unit for a user, or fails with ErrQueueFull or the error of ctx. It ignores ctx unless it must wait.
func (s *Semaphore) Acquire(ctx context.Context, uid uint32) error { return s.AcquireN(ctx, uid, 1) }

// AcquireN is Acquire for n units, which must fit into one user's share.
func (s *Semaphore) AcquireN(ctx context.Context, uid uint32, n int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held.AllowsN(uid, n, s.limit) {
		s.held.AddN(uid, n)
		return nil
	}
	if !s.waiting.Allows(uid, s.maxWaiting) {
		return ErrQueueFull
	}
	s.waiting.Add(uid)
	defer s.waiting.Remove(uid)
	w := waiter{n, make(chan struct{})}
	s.queue.push(uid, w)
	s.mu.Unlock()
	select {
	case <-w.granted:
		s.mu.Lock()
		return nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	i := slices.Index(s.queue.items[uid], w)
	if i < 0 { // granted meanwhile
		return nil
	}
	s.queue.remove(uid, i)
	s.grant() // the user's next request may be smaller
	return ctx.Err()
}

// Release returns a user's unit.
func (s *Semaphore) Release(uid uint32) { s.ReleaseN(uid, 1) }

// ReleaseN returns n of a user's units.
func (s *Semaphore) ReleaseN(uid uint32, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held.AddN(uid, -n)
	s.grant()
}

// grant wakes the waiters whose units are available.
func (s *Semaphore) grant() {
	fits := func(uid uint32) bool { return s.held.AllowsN(uid, s.queue.items[uid][0].units, s.limit) }
	for {
		uid, w, ok := s.queue.pop(fits)
		if !ok {
			return
		}
		s.held.AddN(uid, w.units)
		close(w.granted)
	}
}
