package surrogate

import "errors"

// ErrRefused is the error of Hold after Handoff.Refuse.
var ErrRefused = errors.New("the process has not become a surrogate")

// Handoff passes a process to Hold from the thread that makes it execute the program, so that it is never without a
// tracer. That thread must call either Trace or Refuse.
type Handoff struct {
	ready   chan bool
	work    chan func()
	stopped bool
}

// NewHandoff returns a Handoff for one call of Hold.
func NewHandoff() *Handoff { return &Handoff{ready: make(chan bool, 1), work: make(chan func())} }

// Trace lends the calling thread to the Process, and returns when that is done. The process must be in a ptrace stop
// before the program's first instruction, or a zombie. stopped says whether a signal has stopped it.
func (h *Handoff) Trace(stopped bool) {
	h.stopped = stopped
	h.ready <- true
	(<-h.work)()
}

// Refuse makes Hold fail.
func (h *Handoff) Refuse() { h.ready <- false }
