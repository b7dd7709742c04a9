package dsm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/gate"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/usage"
)

const (
	// stopTime is how long a process may take to stop, and tracerTime how long another program may hold it.
	stopTime, tracerTime = 5 * time.Second, 500 * time.Millisecond
	// passTime is the minimum time for which a call that was continued is remembered.
	passTime = 10 * time.Second
)

// stops is what a Service knows of the processes that it stops.
type stops struct {
	stopped  map[int]chan struct{} // by process; closed when it is let go
	diverted map[int]bool          // threads whose calls are this package's
	passed   map[int]passed        // by thread: its last call that was let go on
	spoilt   map[int]passed        // by thread: a call that it makes again, and is to fail
	weeded   time.Time
}

type passed struct {
	name string
	at   time.Time
}

func newStops() stops {
	return stops{stopped: map[int]chan struct{}{}, diverted: map[int]bool{}, passed: map[int]passed{},
		spoilt: map[int]passed{}}
}

// note enters a thread into one of the maps.
func (s *stops) note(in map[int]passed, tid int, name string) {
	now := time.Now()
	if in[tid] = (passed{name, now}); now.Sub(s.weeded) > passTime {
		s.weeded = now
		for _, m := range []map[int]passed{s.passed, s.spoilt} {
			maps.DeleteFunc(m, func(tid int, p passed) bool {
				// A thread that is runnable or in uninterruptible sleep may still be in the call.
				return now.Sub(p.at) > passTime && strings.IndexByte("RD", stateOf(tid)) < 0
			})
		}
	}
}

// Pass lets a call go on that is about to map an object, if that is native or not even shared, and reports whether it
// has. If another node joins meanwhile, the mapping is found.
func (s *Service) Pass(c *gate.Call, key Key) bool {
	s.mu.Lock()
	o := s.objects[key]
	native := key.Home == s.h.Self && (o == nil || o.native())
	if native {
		s.note(s.passed, c.TID, key.Name)
	}
	pass := native || s.diverted[c.TID] // where the filter cannot be suspended: see package inject
	s.unlock()
	if pass {
		c.Continue()
	}
	return pass
}

// stop calls f, on a thread of its own, while a process stands still. told is that of inject.Seize; wanted is asked
// just before, and while the process has another tracer. After a crash of iod, f may be left out; see change.
func (s *Service) stop(ctx context.Context, pid int, wanted func() bool, told func(),
	f func(*inject.Process) error) error {
	s.mu.Lock()
	for s.stopped[pid] != nil {
		if err := s.wait(ctx, s.stopped[pid]); err != nil {
			s.unlock()
			return err
		}
	}
	done := make(chan struct{})
	s.stopped[pid] = done
	s.unlock()
	defer func() {
		s.mu.Lock()
		defer s.unlock()
		delete(s.stopped, pid)
		close(done)
	}()
	leave, err := awaitTurn(ctx, pid, wanted)
	if err != nil {
		return err
	}
	defer leave()
	defer s.h.Sections.Enter(nil)()
	return sys.OnThread(func() error {
		limited, cancel := context.WithTimeout(s.ctx, stopTime) // for a caller, the stop itself ends ctx
		defer cancel()
		p, err := inject.Seize(limited, pid, told)
		if err != nil && limited.Err() != nil {
			return fmt.Errorf("%w: %w", err, limited.Err())
		} else if err != nil {
			return err
		}
		return change(p, f)
	})
}

// awaitTurn waits until a process has no tracer, and has the other roles wait until leave is called. A move is worth
// waiting for, a debugger is not. The surrogate that a move leaves has a tracer for good, and is not wanted.
func awaitTurn(ctx context.Context, pid int, wanted func() bool) (leave func(), err error) {
	began := time.Now()
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		leave = usage.Spare(ctx, pid)
		switch tracer, waited := tracerOf(pid), time.Since(began); {
		case !wanted():
			err = inject.ErrEnded
		case tracer == 0:
			return leave, nil
		case waited > moveTime, waited > tracerTime && !isOurs(tracer) && tracerOf(pid) == tracer:
			err = fmt.Errorf("it is being traced by %d; detach the tracer, or run all users of the memory on one node",
				tracer)
		}
		if leave(); err != nil {
			return nil, err
		}
	}
	return nil, context.Cause(ctx)
}

// Instead has the thread of a caught call do something else, while its process stands still. The call ends with what f
// returns: a value, or an errno that is not wrapped. Any other error is logged, and is ENOMEM for the program. Instead
// reports whether f has succeeded.
//
// If iod is killed meanwhile, the thread repeats its call; see attempt.
func (s *Service) Instead(ctx context.Context, c *gate.Call,
	f func(*inject.Process, *inject.Thread) (uint64, error)) (done bool) {
	who := statusOf(c.TID, "Tgid", "Uid")
	s.mu.Lock()
	spoilt := time.Since(s.spoilt[c.TID].at) < passTime
	delete(s.spoilt, c.TID)
	s.unlock()
	if spoilt || !c.Waits() {
		c.Fail(unix.ENOMEM)
		return false
	}
	waiting, end, e := c.Wait(ctx, uint32(who[1]))
	if e != 0 {
		c.Fail(e)
		return false
	}
	defer end()
	told, answered := false, false
	err := s.stop(waiting, who[0], c.Waits, func() {
		if told = tracerOf(c.TID) == unix.Gettid(); told {
			c.Fail(-inject.Again)
		}
	}, func(p *inject.Process) error {
		t := p.Thread(c.TID)
		if answered = true; t == nil || t.Registers.Call != int64(c.Nr) || int64(t.Registers.AX) != inject.Again {
			return nil
		}
		defer s.divert(c.TID)()
		value, err := f(p, t)
		e, plain := err.(unix.Errno) //nolint:errorlint // what is wrapped is not for the program
		if err != nil && !plain {
			e = unix.ENOMEM
		}
		if t.Registers.AX, done = value, err == nil; !done {
			t.Registers.AX = -uint64(e)
		}
		if plain {
			return nil
		}
		return err
	})
	switch {
	case err == nil, ctx.Err() != nil, errors.Is(err, inject.ErrEnded):
		return done
	case errors.Is(err, gate.ErrInterrupted):
		c.Fail(-inject.Again)
		return false
	case told && !answered:
		s.mu.Lock()
		s.note(s.spoilt, c.TID, "")
		s.unlock()
	}
	s.h.Log.Warn("a process cannot use distributed shared memory", "op", "dsm", "pid", who[0], "err", err)
	c.Fail(unix.ENOMEM)
	return done
}

// divert has the calls of a thread pass.
func (s *Service) divert(tid int) (end func()) {
	s.mu.Lock()
	defer s.unlock()
	s.diverted[tid] = true
	return func() {
		s.mu.Lock()
		defer s.unlock()
		delete(s.diverted, tid)
	}
}
