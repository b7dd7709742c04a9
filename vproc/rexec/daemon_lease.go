package rexec

import (
	"log/slog"
	"sync"
	"time"

	"ssi/internal/sys"
)

// guestLease keeps the processes of other nodes frozen while this node has no lease. The node daemon freezes them
// too, so either daemon may hang.
type guestLease struct {
	freezer Freezer
	log     *slog.Logger
	kill    func() // called if the processes cannot be frozen

	mu      sync.Mutex
	timer   *time.Timer   // nil while no lease is enforced
	startup *time.Timer   // see expectRenewal
	until   time.Duration // a sys.Boottime
	frozen  bool
	resumed time.Time // when frozen was last cleared
}

// renew sets the end of the lease.
func (l *guestLease) renew(until time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if until <= l.until {
		return
	}
	left := until - sys.Boottime()
	if l.until = until; l.timer == nil {
		l.timer = time.AfterFunc(left, l.enforce)
		l.frozen = true // perhaps, by a previous rexecd
	} else {
		l.timer.Reset(left)
	}
	if left > 0 && l.frozen && l.freezer.Thaw() == nil { // after an error, the next renewal tries again
		l.frozen, l.resumed = false, time.Now()
	}
}

// enforce freezes the processes if the lease has expired.
func (l *guestLease) enforce() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.timer == nil || sys.Boottime() < l.until {
		return
	}
	l.freeze()
}

// expectRenewal freezes the processes unless renew or stop is called within d. A restarted rexecd does not know when
// the lease ends.
func (l *guestLease) expectRenewal(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.startup = time.AfterFunc(d, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.startup != nil && l.timer == nil {
			l.freeze()
		}
	})
}

// freeze freezes the processes. l.mu must be held.
func (l *guestLease) freeze() {
	l.frozen = true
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
	frozen = l.frozen
	l.timer, l.startup, l.until, l.frozen = nil, nil, 0, false
	return frozen
}

// lapsedWithin reports whether the node was without a lease at any time in the last d.
func (l *guestLease) lapsedWithin(d time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.frozen || time.Since(l.resumed) < d
}
