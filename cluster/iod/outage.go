package iod

import (
	"context"
	"sync"
	"time"

	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// outagePoll is the longest interval between checks for the end of an outage.
const outagePoll = 200 * time.Millisecond

// FencedSince reports whether this node has been fenced at any time since t.
func (h *Host) FencedSince(t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.fenced.IsZero() || h.resumed.After(t)
}

// OutageWatch decides whether a failed call to a node should be repeated after a network outage.
type OutageWatch struct {
	host  *Host
	life  context.Context
	since time.Time
}

// WatchOutages must be called before the first attempt to call node n.
func (h *Host) WatchOutages(n id.Node) *OutageWatch { return &OutageWatch{h, h.Life(n), time.Now()} }

// Survived waits for the end of an outage that overlapped the last attempt. It returns false if there was none, if
// either node was declared dead, or as soon as wanted returns false.
func (w *OutageWatch) Survived(ctx context.Context, wanted func() bool) bool {
	if !w.host.FencedSince(w.since) {
		return false
	}
	for range retry.Until(ctx, time.Millisecond, outagePoll) {
		w.since = time.Now()
		serves := w.host.Serves() // first: the plan that unfences the node also ends w.life
		if w.life.Err() != nil || !wanted() {
			return false
		} else if serves {
			return true
		}
	}
	return false
}

type callerKey struct{}

// WithCaller returns a context under which Call, Once, Open and Try outlast network outages, for as long as waits
// returns true. Their requests must be safe to repeat after any delay. waits must be nil or safe for concurrent use.
func WithCaller(ctx context.Context, waits func() bool) context.Context {
	return context.WithValue(ctx, callerKey{}, waits)
}

// ThroughOutages is WithCaller for a caller that waits until ctx ends.
func ThroughOutages(ctx context.Context) context.Context {
	return WithCaller(ctx, func() bool { return true })
}

// WithTimeout is like context.WithTimeout. However, the period starts again if an outage has overlapped it and the
// caller that was given to WithCaller still waits.
func (h *Host) WithTimeout(ctx context.Context, period time.Duration) (context.Context, context.CancelFunc) {
	waits := callerOf(ctx)
	if waits == nil {
		return context.WithTimeout(ctx, period)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var timer sync.WaitGroup
	timer.Go(func() {
		for began := time.Now(); retry.Pause(ctx, period) == nil; began = time.Now() {
			if !h.FencedSince(began) || !waits() {
				cancel(context.DeadlineExceeded)
			}
		}
	})
	return ctx, func() {
		cancel(nil)
		timer.Wait()
	}
}

func callerOf(ctx context.Context) (waits func() bool) {
	waits, _ = ctx.Value(callerKey{}).(func() bool)
	return waits
}

// Abandoned reports whether this node is cut off and no caller waits for the work under ctx.
func (h *Host) Abandoned(ctx context.Context) bool {
	waits := callerOf(ctx)
	return h.CutOff() && (waits == nil || !waits())
}

// HandleWaiting registers a system call handler whose context comes from WithCaller.
func (h *Host) HandleWaiting(nr int, handle func(context.Context, *gate.Call)) {
	h.Calls.Handle(nr, func(ctx context.Context, c *gate.Call) { handle(WithCaller(ctx, c.MayWait), c) })
}
