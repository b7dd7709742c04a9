package sysv

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

// countTime is how long GETNCNT and GETZCNT wait for calls that are on their way, before they fail. It must be
// longer than any lease, because only fencing reveals an outage.
const countTime = 30 * time.Second

// waiters is the calls of other nodes that are to wait for a semaphore here.
type waiters struct {
	mu  sync.Mutex
	all map[callKey]*waiter
}

// waiter is one of these.
type waiter struct {
	tid   atomic.Int32 // of the deputy that has it; 0: none yet
	aside atomic.Bool  // it waits without: another thread of its process has that, or the process is being killed
}

func (w *waiters) add(key callKey) (_ *waiter, remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.all == nil {
		w.all = map[callKey]*waiter{}
	}
	one := &waiter{}
	w.all[key] = one
	return one, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.all, key)
	}
}

// sleeps reports whether a call has come as far as it can: into the queue of the kernel, or aside.
func (w *waiters) sleeps(key callKey) bool {
	w.mu.Lock()
	one := w.all[key]
	if w.mu.Unlock(); one == nil {
		return false
	}
	in, _ := proc.ReadSyscall(int(one.tid.Load())) // there is no thread 0
	return one.aside.Load() || in.Nr == unix.SYS_SEMOP
}

// counts reports whether a call asks how many wait.
func counts(nr int, command int32) bool {
	return nr == unix.SYS_SEMCTL && (command == call.GetNCnt || command == call.GetZCnt)
}

// awaitWaiters returns when this kernel has all who sleep in semop(2) for a set on other nodes by now, and none that
// has ended. A caller sleeps from the moment when it is caught, and who sees that expects to find it counted. It
// reports false if a node has not confirmed that within countTime.
func (s *Service) awaitWaiters(ctx context.Context, set int32) bool {
	ctx, cancel := s.host.WithTimeout(ctx, countTime)
	defer cancel()
	await := func(n id.Node) (struct{}, error) {
		var missing []uint64
		for range retry.Until(ctx, 100*time.Microsecond, 10*time.Millisecond) {
			var now Calls
			err := s.host.Call(ctx, n, methodOperating, &Request{Args: []uint64{uint64(set)}}, &now)
			before := missing
			missing = slices.DeleteFunc(now.GetSeqs(), func(seq uint64) bool {
				return before != nil && !slices.Contains(before, seq) || s.waiters.sleeps(callKey{n, seq})
			})
			if err != nil || len(missing) == 0 {
				return struct{}{}, err
			}
		}
		return struct{}{}, context.Cause(ctx)
	}
	_, err := iod.All(s.host, await)
	if err == nil && call.Home(set) != s.host.Self { // it has moved here, and local callers use deputies, too
		_, err = await(s.host.Self)
	}
	if err != nil {
		s.host.Log.Warn("the waiters of a semaphore cannot be counted", "op", "sysv", "set", set, "err", err)
	}
	return err == nil
}

// operating serves the method Operating.
func (s *Service) operating(ctx context.Context, r *Request) (*Calls, error) {
	if len(r.GetArgs()) == 0 {
		return nil, errRequest
	}
	if err := s.watched.flushFor(ctx, ics.Caller(ctx).Node); err != nil {
		return nil, err
	}
	return &Calls{Seqs: s.host.Calls.Unanswered(ctx, func(nr int, first uint64) bool {
		return (nr == unix.SYS_SEMOP || nr == unix.SYS_SEMTIMEDOP) && int32(first) == int32(r.GetArgs()[0])
	})}, nil
}
