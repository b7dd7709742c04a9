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
	queue         fairQueue[chan struct{}]
}

// NewSemaphore returns a semaphore with limit units. Users also share the maxWaiting places in its queue.
func NewSemaphore(limit, maxWaiting int) *Semaphore {
	return &Semaphore{limit: limit, maxWaiting: maxWaiting}
}

// Acquire takes a unit for a user, or fails with ErrQueueFull or the error of ctx. It ignores ctx unless it must wait.
func (s *Semaphore) Acquire(ctx context.Context, uid uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.allows(uid) {
		s.held.Add(uid)
		return nil
	}
	if !s.waiting.Allows(uid, s.maxWaiting) {
		return ErrQueueFull
	}
	s.waiting.Add(uid)
	defer s.waiting.Remove(uid)
	granted := make(chan struct{})
	s.queue.push(uid, granted)
	s.mu.Unlock()
	select {
	case <-granted:
		s.mu.Lock()
		return nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	i := slices.Index(s.queue.items[uid], granted)
	if i < 0 { // granted meanwhile
		return nil
	}
	s.queue.remove(uid, i)
	return ctx.Err()
}

// Release returns a user's unit.
func (s *Semaphore) Release(uid uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held.Remove(uid)
	for {
		next, granted, ok := s.queue.pop(s.allows)
		if !ok {
			return
		}
		s.held.Add(next)
		close(granted)
	}
}

func (s *Semaphore) allows(uid uint32) bool { return s.held.Allows(uid, s.limit) }
