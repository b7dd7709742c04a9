package vproc

import (
	"sync"

	"ssi/internal/proc"
	"ssi/vproc/rexec"
)

// maxEarly limits the exits queued before the Space is open.
const maxEarly = 4096

// Exits receives exit reports from PID 1, and queues them until the Space is open.
type Exits struct {
	mu    sync.Mutex
	to    *rexec.Server
	early []proc.Exit
}

// Exited handles an exit report from PID 1.
func (e *Exits) Exited(exit proc.Exit) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.to != nil {
		e.to.Exited(exit)
	} else if len(e.early) < maxEarly {
		e.early = append(e.early, exit)
	}
}

// forwardTo sends the queued reports and all later ones to s.
func (e *Exits) forwardTo(s *rexec.Server) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.to = s
	for _, exit := range e.early {
		s.Exited(exit)
	}
	e.early = nil
}
