package ics

import (
	"errors"
	"sync/atomic"
)

// slowCalls is how many calls of a method that held up others get a goroutine at once.
const slowCalls = 100

// errRelieved tells who reads that another goroutine does so now.
var errRelieved = errors.New("relieved")

// isSlow tells whether a call gets a goroutine of its own, and counts it.
func isSlow(n *atomic.Int32) bool { return n.Load() > 0 && n.Add(-1) >= 0 }

// another starts a goroutine that reads, unless the connection is over.
func (s *serverConn) another() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.over {
		s.wg.Go(s.read)
	}
}

// endRelief ends looking: from here on no goroutine is started.
func (s *serverConn) endRelief() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.over = true
	s.relief.Stop()
}
