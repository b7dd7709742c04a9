package rexec

import (
	"log/slog"
	"sync"
	"time"

	"ssi/internal/sys"
	"ssi/vproc/rexec/lifecycle"
)

// guestLease keeps the processes of other nodes frozen while this node has no lease. The node daemon freezes them
// too, so either daemon may hang.
type guestLease struct {
	freezer Freezer
	log     *slog.Logger
	kill    func() // called if the processes cannot be frozen

	mu      sync.Mutex
	state   lifecycle.Lease // its clock is sys.Boottime
	timer   *time.Timer     // nil until the first deadline
	resumed time.Time       // when the processes were last thawed
}

// renew sets the end of the lease.
func (l *guestLease) renew(until time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.Renew(sys.Boottime(), until) && l.freezer.Thaw() == nil { // otherwise the next renewal tries again
		l.state.Thawed()
		l.resumed = time.Now()
	}
	l.schedule()
}

// expectRenewal freezes the processes unless renew or stop is called within d.
func (l *guestLease) expectRenewal(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.Expect(sys.Boottime() + d)
	l.schedule()
}

// schedule arranges a call of enforce at the deadline. l.mu must be held.
func (l *guestLease) schedule() {
	if left := l.state.Deadline() - sys.Boottime(); l.timer == nil {
		l.timer = time.AfterFunc(left, l.enforce)
	} else {
		l.timer.Reset(left)
	}
}

// enforce freezes the processes if the lease has expired.
func (l *guestLease) enforce() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.state.Check(sys.Boottime()) {
		return
	}
	if err := l.freezer.Freeze(); err != nil {
		l.log.Error("cannot freeze the commands of other nodes; killing them", "op", "cgroup.freeze", "err", err)
		l.kill()
	}
}

// stop ends enforcement until the next renewal, and reports whether the processes were left frozen.
func (l *guestLease) stop() (frozen bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.timer != nil {
		l.timer.Stop()
	}
	frozen = l.state.Frozen()
	l.state = lifecycle.Lease{}
	return frozen
}

// lapsedWithin reports whether the node was without a lease at any time in the last d.
func (l *guestLease) lapsedWithin(d time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state.Frozen() || time.Since(l.resumed) < d
}
