package vproc

import (
	"sync"

	"ssi/internal/proc"
	"ssi/vproc/rexec"
)

// maxEarly is how many exits are kept until there is a space.
const maxEarly = 4096

// Exits takes the reports of PID 1 that processes have ended, also before there is a space.
type Exits struct {
	mu    sync.Mutex
	to    *rexec.Server
	early []proc.Exit
}

// Exited takes the report of PID 1 that a process ended.
func (e *Exits) Exited(exit proc.Exit) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.to != nil {
		e.to.Exited(exit)
	} else if len(e.early) < maxEarly {
		e.early = append(e.early, exit)
	}
}

// pass gives all of them to s from now on.
func (e *Exits) forwardTo(s *rexec.Server) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.to = s
	for _, exit := range e.early {
		s.Exited(exit)
	}
	e.early = nil
}
