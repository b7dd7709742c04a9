package lifecycle

import (
	"iter"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

const (
	// SweepInterval is how often Sweep must be called while reports can arrive.
	SweepInterval = time.Second
	// usageSweeps is how long a reaped process waits for its report, if only its resource usage is unknown.
	usageSweeps = 5
	// statusSweeps is the same if its exit status is unknown too.
	statusSweeps = 15

	// maxEarly is the number of reports that are kept for processes that are not yet in the table. It exceeds the
	// number that PID 1 repeats when the node daemon restarts.
	maxEarly = 1024
	// earlyLifetime is how long those reports stay valid.
	earlyLifetime = 10 * time.Second
)

// Observation is what the kernel says about a process.
type Observation struct {
	Reaped    bool
	HasStatus bool // always false before Linux 6.15
	Status    unix.WaitStatus
}

// matches reports whether an exit can be that of the observed process, and not of an earlier one with its PID.
// A pidfd has the status of the main thread, so neither a zero nor a missing core flag contradicts a report.
func (o Observation) matches(e proc.Exit) bool {
	const coreFlag = 0x80
	return o.Reaped && (!o.HasStatus || o.Status == 0 || o.Status|coreFlag == e.Status|coreFlag)
}

// Process is a handle that keeps referring to one process even if its PID is reused.
type Process interface {
	comparable
	Observe() Observation
}

// Ended reports whether a status is an exit, and not a stop or continuation.
func Ended(ws unix.WaitStatus) bool { return ws.Exited() || ws.Signaled() }

// Processes matches exit reports to running processes. A report has only a PID, and can be early, late, repeated or
// lost. Each process that is reaped still leaves the table exactly once. The zero value is an empty table.
type Processes[P Process] struct {
	running map[int32]entry[P]
	early   []earlyExit // oldest first
}

type entry[P any] struct {
	process P
	sweeps  int // how many sweeps have found it reaped
}

type earlyExit struct {
	proc.Exit
	at time.Duration
}

// Add adds a process, unless its exit has been reported already. It then returns that report.
func (t *Processes[P]) Add(pid int32, p P, now time.Duration) (_ proc.Exit, ended bool) {
	defer t.Forget(pid)
	for _, e := range slices.Backward(t.early) {
		if e.PID == pid && now-e.at < earlyLifetime && p.Observe().matches(e.Exit) {
			return e.Exit, true
		}
	}
	if t.running == nil {
		t.running = map[int32]entry[P]{}
	}
	t.running[pid] = entry[P]{process: p}
	return proc.Exit{}, false
}

// Forget discards the reports of earlier processes with a PID.
func (t *Processes[P]) Forget(pid int32) {
	t.early = slices.DeleteFunc(t.early, func(e earlyExit) bool { return e.PID == pid })
}

// Report returns the process that a report applies to, or the zero value. An exit removes the process.
func (t *Processes[P]) Report(e proc.Exit, now time.Duration) P {
	switch r, found := t.running[e.PID]; {
	case !Ended(e.Status):
		return r.process
	case !found:
		t.early = append(t.early[max(len(t.early)+1-maxEarly, 0):], earlyExit{e, now})
	case r.process.Observe().matches(e):
		return t.Remove(e.PID)
	}
	var none P
	return none
}

// Unreported is a process whose exit report is lost.
type Unreported[P any] struct {
	Process P
	Observation
}

// Sweep removes the reaped processes that have waited too long for a report, and returns them in order of PID.
// Counting calls instead of time tolerates a paused machine.
func (t *Processes[P]) Sweep() (ended []Unreported[P]) {
	for _, pid := range slices.Sorted(maps.Keys(t.running)) {
		r := t.running[pid]
		o := r.process.Observe()
		if !o.Reaped {
			continue
		}
		r.sweeps++
		t.running[pid] = r
		if r.sweeps >= statusSweeps || o.HasStatus && r.sweeps >= usageSweeps {
			ended = append(ended, Unreported[P]{t.Remove(pid), o})
		}
	}
	return ended
}

// Lookup returns the process with a PID, or the zero value.
func (t *Processes[P]) Lookup(pid int32) P { return t.running[pid].process }

// Remove is like Lookup, and also removes the process.
func (t *Processes[P]) Remove(pid int32) P {
	defer delete(t.running, pid)
	return t.Lookup(pid)
}

// All returns the processes in no particular order.
func (t *Processes[P]) All() iter.Seq[P] {
	return func(yield func(P) bool) {
		for _, r := range t.running {
			if !yield(r.process) {
				return
			}
		}
	}
}

// Len returns the number of processes.
func (t *Processes[P]) Len() int { return len(t.running) }
