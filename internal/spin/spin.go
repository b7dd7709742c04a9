// Package spin lets a thread poll briefly before it sleeps.
//
// Waking a thread on an idle CPU takes 12 to 30 µs in a virtual machine, which is longer than most requests take.
// Polling saves that, but only if the event comes soon and no other thread needs the CPU. A Spinner polls only then;
// see docs/decisions/0114-polling.md.
//
// The package has no goroutines.
package spin

import (
	"bytes"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	// maxBackoff is the largest number of waits that a Spinner skips after it has polled in vain.
	maxBackoff = 63
	// loadPeriod is how long a Spinner relies on one reading of the load.
	loadPeriod = 2 * time.Millisecond
	// sparePeriod is how long a CPU counts as spare. A single reading often includes threads that are about to sleep.
	sparePeriod = 20 * time.Millisecond
	// preemptTime is how long a goroutine runs before the Go runtime preempts it (forcePreemptNS in runtime/proc.go).
	preemptTime = 10 * time.Millisecond
)

// Spinner decides whether polling pays. The zero value is ready to use, by one goroutine at a time.
type Spinner struct {
	skip    int // waits left without polling
	backoff int // skip after the next failure

	spareUntil time.Time
	checked    time.Time   // when hasSpareCPU was last called
	sliceBegan time.Time   // see sliceEnds
	load       func() bool // replaces hasSpareCPU in tests
}

// Until calls ready until it returns true, for at most limit. It may also return false at once. The caller then waits
// as usual.
func (s *Spinner) Until(limit time.Duration, ready func() bool) bool {
	if s.sliceEnds(time.Now()) {
		runtime.Gosched()
	}
	if s.skip > 0 {
		s.skip--
		return false
	}
	if ready() {
		return true
	}
	began := time.Now()
	if !s.mayPoll(began) {
		return false
	}
	for !ready() {
		if time.Since(began) > limit {
			s.skip, s.backoff = s.backoff, min(2*s.backoff+1, maxBackoff)
			return false
		}
	}
	s.backoff = 0
	return true
}

// UntilYielding is Until for an event that may need another thread to run on this CPU.
func (s *Spinner) UntilYielding(limit time.Duration, ready func() bool) bool {
	first := true
	return s.Until(limit, func() bool {
		if !first { // the first call precedes the check of the load, so yielding could cost a time slice
			sys.Yield()
		}
		first = false
		return ready()
	})
}

// Readable is Until for input on a descriptor, or its end.
func (s *Spinner) Readable(fd int, limit time.Duration) bool {
	return s.Until(limit, func() bool { return sys.Events(fd, unix.POLLIN) != 0 })
}

// sliceEnds reports whether the goroutine should call runtime.Gosched to avoid being preempted. The runtime preempts a
// goroutine that only polls and makes system calls. Each time, its monitor thread then wakes up about 60 times, and
// takes the CPU from the threads that are working.
func (s *Spinner) sliceEnds(now time.Time) bool {
	ran := now.Sub(s.sliceBegan)
	if ran < preemptTime/2 {
		return false
	}
	s.sliceBegan = now
	return ran < preemptTime // otherwise it was idle, or has been preempted already
}

func (s *Spinner) mayPoll(now time.Time) bool {
	if now.Sub(s.checked) >= loadPeriod {
		if s.load == nil {
			s.load = hasSpareCPU
		}
		if s.checked = now; s.load() {
			s.spareUntil = now.Add(sparePeriod)
		}
	}
	return now.Before(s.spareUntil)
}

// hasSpareCPU reports whether every runnable thread of the machine has a CPU, and there is more than one.
func hasSpareCPU() bool {
	text, _ := sys.ReadKernelFile("/proc/loadavg") // without it, nothing polls
	n, ok := runnable(text)
	return ok && runtime.NumCPU() > 1 && n <= runtime.NumCPU()
}

// runnable returns the number of runnable threads in the text of proc_loadavg(5).
func runnable(loadavg []byte) (n int, ok bool) {
	before, _, found := bytes.Cut(loadavg, []byte("/"))
	n, err := strconv.Atoi(string(before[bytes.LastIndexByte(before, ' ')+1:]))
	return n, found && err == nil
}
