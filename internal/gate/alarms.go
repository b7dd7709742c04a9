package gate

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"ssi/internal/retry"
)

// ErrInterrupted is why the context of Call.Wait ends, if its caller must not wait any longer.
var ErrInterrupted = errors.New("the caller has a pending signal")

// Callers that wait are looked at every alarmTime, and so much later for each of them that this takes a twentieth of a
// processor at most.
const alarmTime, alarmShare = 10 * time.Millisecond, 200 * time.Microsecond

// alarms finds the callers that have a signal. Nothing tells of that, but the state shows it: a caller sleeps
// interruptibly (S) until anything would interrupt a system call, also a stop, a tracer or the freezer, and from then
// on only killably (D); see seccomp_do_user_notification in kernel/seccomp.c.
type alarms struct {
	mu      sync.Mutex // a leaf
	waiting map[*Call]context.CancelCauseFunc
	first   chan struct{} // of capacity 1
}

func (a *alarms) add(c *Call, cancel context.CancelCauseFunc) (forget func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting[c] = cancel
	select {
	case a.first <- struct{}{}:
	default:
	}
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.waiting, c)
	}
}

// run looks until ctx ends.
func (a *alarms) run(ctx context.Context) {
	for some := 0; ; {
		if some == 0 {
			select {
			case <-a.first:
			case <-ctx.Done():
				return
			}
		}
		if retry.Pause(ctx, alarmTime+time.Duration(some)*alarmShare) != nil {
			return
		}
		a.mu.Lock()
		now := maps.Clone(a.waiting)
		a.mu.Unlock()
		for c, cancel := range now {
			if state, _ := c.state(); state == 'D' || !c.Waits() {
				cancel(ErrInterrupted)
			}
		}
		some = len(now)
	}
}
