package iod

import (
	"math/rand/v2"
	"sync"
	"time"

	"ssi/internal/retry"
)

// maxBackoff limits Sections.backoff.
const maxBackoff = 8 * time.Second

// Sections tracks critical sections: operations that a program would see fail if the daemon exited in them. A retired
// daemon exits only between them. The zero value is ready to use.
type Sections struct {
	mu      sync.Mutex // a leaf
	active  int
	round   int           // counts the calls of close that have waited
	overdue int           // the active sections from earlier rounds
	backoff time.Duration // doubles with each timeout of close
	next    time.Time     // close does not wait again before this time
	opened  chan struct{} // closed by open; nil while sections may begin
	drained chan struct{} // closed when no section is active; nil unless close waits
}

// Enter begins a critical section. While the daemon is trying to exit, it calls aside, which may be nil, and waits.
// It may then never return, so the next daemon must get the request again.
func (s *Sections) Enter(aside func()) (leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.opened != nil {
		opened := s.opened
		if s.mu.Unlock(); aside != nil {
			aside()
		}
		<-opened
		s.mu.Lock()
	}
	s.active++
	round := s.round
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if round != s.round {
			s.overdue--
		}
		if s.active--; s.active == 0 && s.drained != nil {
			close(s.drained)
			s.drained = nil
		}
	}
}

// close blocks new sections and reports whether the active ones have ended within limit. The limit is needed because
// a section may wait for a new one, even on another node. After a timeout, close does not wait again until those
// sections have ended and a growing, random delay has passed, so that it rarely stalls programs. Unless the daemon
// exits, open must follow.
func (s *Sections) close(limit time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.opened = make(chan struct{}); s.active > 0 && s.overdue == 0 && !time.Now().Before(s.next) {
		drained := make(chan struct{})
		s.drained = drained
		s.mu.Unlock()
		select {
		case <-drained:
		case <-time.After(limit):
		}
		s.mu.Lock()
		s.round, s.overdue, s.drained = s.round+1, s.active, nil
		if s.active > 0 {
			s.backoff = retry.Next(max(s.backoff, limit), maxBackoff)
			s.next = time.Now().Add(s.backoff + rand.N(s.backoff))
		}
	}
	return s.active == 0
}

// open lets sections begin again.
func (s *Sections) open() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.opened)
	s.opened = nil
}
