package iod

import (
	"context"
	"time"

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
