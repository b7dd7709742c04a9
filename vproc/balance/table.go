package balance

import (
	"fmt"
	"slices"
	"time"

	"ssi/internal/id"
)

const (
	// MaxAge is for how long a report is believed.
	MaxAge = 5 * time.Second
	// margin is by how much the pace must be better elsewhere.
	margin = 1.1
	// maxStall is the memory pressure from which on a node takes nothing.
	maxStall = 10
	// reserve is the part of its memory that a node keeps free: one in so many bytes.
	reserve = 20

	// What no machine has.
	maxCPUs, maxTasks  = 1 << 13, 1 << 22
	minSpeed, maxSpeed = 100, 20000
	maxMemory          = 1 << 52
)

// Load is what a node has told of itself.
type Load struct {
	Node id.Node
	At   time.Time // when it was asked, by the clock of who asked
	// Closed is why the node neither takes nor gives, as "levelling is off there"; else empty.
	Closed string

	CPUs    int     // that it may use
	Speed   int     // of each, in MHz; 0: not known
	Running int     // runnable tasks at that moment
	Recent  float64 // their average over some seconds
	Offers  int     // Balancer.Offers

	CPUPressure, MemPressure int    // percent of the time in which some task has waited for it, lately
	MemTotal, MemAvailable   uint64 // bytes
}

// Table is the loads of the nodes that are UP, in the order of their numbers.
type Table []Load

// Unusable is why a node is left out of all decisions, or empty.
func (l *Load) Unusable(now time.Time) string {
	if age := now.Sub(l.At); l.Closed == "" && (age < 0 || age > MaxAge) {
		return "it has not reported its load recently"
	}
	if what := l.Nonsense(); what != "" {
		return "its load report is invalid: " + what
	}
	return l.Closed
}

// Nonsense is what cannot be true in a report, or empty.
func (l *Load) Nonsense() string {
	switch {
	case l.Closed != "" || l.At.IsZero(): // there is none
	case l.CPUs < 1 || l.CPUs > maxCPUs:
		return fmt.Sprintf("%d CPUs", l.CPUs)
	case l.Speed != 0 && (l.Speed < minSpeed || l.Speed > maxSpeed):
		return fmt.Sprintf("%d MHz", l.Speed)
	case l.Running < 0 || l.Running > maxTasks || !(l.Recent >= 0 && l.Recent <= maxTasks): // NaN too
		return fmt.Sprintf("%d tasks, recent average %g", l.Running, l.Recent)
	case l.Offers < 0 || l.Offers > maxTasks:
		return fmt.Sprintf("%d processes to migrate", l.Offers)
	case min(l.CPUPressure, l.MemPressure) < 0 || max(l.CPUPressure, l.MemPressure) > 100:
		return fmt.Sprintf("a pressure of %d%% and %d%%", l.CPUPressure, l.MemPressure)
	case l.MemTotal == 0 || l.MemTotal > maxMemory || l.MemAvailable > l.MemTotal:
		return fmt.Sprintf("%d of %d bytes available", l.MemAvailable, l.MemTotal)
	}
	return ""
}

// usable is a copy of the nodes that count, and the place of self among them, or -1. Unless all know their speed, all
// have the same.
func (t Table) usable(self id.Node, now time.Time) (Table, int) {
	t = slices.DeleteFunc(slices.Clone(t), func(l Load) bool { return l.Unusable(now) != "" })
	if slices.ContainsFunc(t, func(l Load) bool { return l.Speed == 0 }) {
		for i := range t {
			t[i].Speed = 1
		}
	}
	return t, slices.IndexFunc(t, func(l Load) bool { return l.Node == self })
}

// pace is how fast each of so many tasks gets on there.
func (l *Load) pace(tasks int) float64 {
	return float64(l.Speed) * float64(l.CPUs) / float64(max(tasks, l.CPUs))
}

// holds reports whether the node has memory for so many bytes more.
func (l *Load) holds(bytes uint64) bool {
	return l.MemPressure < maxStall && l.MemAvailable >= bytes+l.MemTotal/reserve
}
