package balance

import (
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
)

// Tick is how often a node looks at its run queue.
const Tick = 500 * time.Millisecond

// Rounds get as rare as the longest of these: that keeps their cost the same for all sizes.
const minBackoff, nodeBackoff, processBackoff = 4 * time.Second, 100 * time.Millisecond, 10 * time.Millisecond

// Schedule says at which ticks a crowded node looks at its processes and decides: more and more rarely while nothing
// moves and its load does not rise. The zero value is that of a node that has not been crowded.
type Schedule struct {
	peak, last, lasting int // of the run queue
	due                 time.Time
	backoff             time.Duration
}

// Due reports whether there is a round at this tick. Done must follow that.
func (s *Schedule) Due(running int, now time.Time) bool {
	if running > s.peak+s.peak/4 {
		s.peak, s.due, s.backoff = running, time.Time{}, 0
	}
	s.last, s.lasting = running, min(running, s.last)
	return !now.Before(s.due)
}

// Smooth takes out of the load of a node what was not there at both of its last two ticks: nothing moves for a spike.
func (s *Schedule) Smooth(t Table, self id.Node) Table {
	for i := range t {
		if t[i].Node == self {
			t[i].Running = min(t[i].Running, s.lasting)
		}
	}
	return t
}

// Done tells of the moves of a round, and of how many nodes and processes it had to look at.
func (s *Schedule) Done(moves, nodes, processes int, now time.Time) {
	if moves > 0 {
		*s = Schedule{last: s.last - moves}
		return
	}
	s.due = now.Add(s.backoff)
	limit := max(minBackoff, time.Duration(nodes)*nodeBackoff, time.Duration(processes)*processBackoff)
	s.backoff = max(Tick, retry.Next(s.backoff, limit))
}
