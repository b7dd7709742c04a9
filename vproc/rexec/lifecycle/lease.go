package lifecycle

import "time"

// Lease decides when the commands of other nodes must be frozen. Times are readings of the host's clock. The zero
// value enforces nothing.
type Lease struct {
	deadline time.Duration // 0: none
	renewed  bool          // deadline is the end of a lease, and does not come from Expect
	frozen   bool
}

// Expect sets a deadline for the first renewal. A restarted daemon does not know when the lease ends.
func (l *Lease) Expect(deadline time.Duration) {
	if !l.renewed {
		l.deadline = deadline
	}
}

// Renew extends the lease. If it returns true, the commands must be thawed, and Thawed must be called on success.
func (l *Lease) Renew(now, until time.Duration) (thaw bool) {
	if until == 0 || l.renewed && until <= l.deadline {
		return false
	}
	l.frozen = l.frozen || !l.renewed // perhaps, by the previous daemon
	l.deadline, l.renewed = until, true
	return l.frozen && now < until
}

// Thawed records that the commands run again.
func (l *Lease) Thawed() { l.frozen = false }

// Check reports whether the commands must be frozen. It must be called at the deadline and after each start.
func (l *Lease) Check(now time.Duration) (freeze bool) {
	freeze = l.deadline != 0 && now >= l.deadline
	l.frozen = l.frozen || freeze
	return freeze
}

// Deadline returns the time of the next Check, or 0.
func (l *Lease) Deadline() time.Duration { return l.deadline }

// Frozen reports whether the commands may be frozen.
func (l *Lease) Frozen() bool { return l.frozen }
