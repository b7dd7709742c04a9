package pid1

import (
	"slices"
	"sync"

	"ssi/internal/keeper"
	"ssi/internal/proc"
)

// maxRecent is more reports than the socket of a link holds.
const maxRecent = 512

// ring holds the exit reports that the node role has not been sent yet: the
// last keeper.MaxExits; older ones are dropped and counted.
type ring struct {
	more chan struct{} // of capacity 1: there may be reports

	mu      sync.Mutex
	exits   []proc.Exit // grows to keeper.MaxExits only if the node role is away
	recent  []proc.Exit // the last ends that were sent
	taken   bool        // some are being sent
	dropped uint64
	kept    bool // another role left a file
}

func (r *ring) add(e proc.Exit) {
	r.mu.Lock()
	if len(r.exits) == keeper.MaxExits {
		r.exits = r.exits[1:]
		r.dropped++
	}
	r.exits = append(r.exits, e)
	r.mu.Unlock()
	r.wake()
}

// tellKept notes that another role left a file.
func (r *ring) tellKept() {
	r.mu.Lock()
	r.kept = true
	r.mu.Unlock()
	r.wake()
}

func (r *ring) wake() {
	select {
	case r.more <- struct{}{}:
	default:
	}
}

// empty reports whether no report waits or is being sent, so that one may be sent
// past the ring.
func (r *ring) empty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.exits) == 0 && !r.taken
}

// take removes all reports, oldest first, and tells how many were dropped since
// the last call, and whether a file was left; those of the last call were sent.
func (r *ring) take() (exits []proc.Exit, dropped uint64, kept bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	exits, dropped, kept = r.exits, r.dropped, r.kept
	r.exits, r.dropped, r.kept = nil, 0, false
	r.taken = len(exits) > 0
	return exits, dropped, kept
}

// put brings back reports of the last take that were not sent.
func (r *ring) put(exits []proc.Exit) {
	for _, e := range exits {
		r.add(e)
	}
	r.mu.Lock()
	r.taken = false
	r.mu.Unlock()
}

// sent notes a report for repeat.
func (r *ring) sent(e proc.Exit) {
	if e.Status.Exited() || e.Status.Signaled() {
		r.mu.Lock()
		r.recent = append(r.recent[max(len(r.recent)+1-maxRecent, 0):], e)
		r.mu.Unlock()
	}
}

// repeat has the last ends sent again: any number of lives of the node role may die before they have passed them on.
func (r *ring) repeat() {
	r.mu.Lock()
	all := slices.Concat(r.recent, r.exits)
	r.recent, r.exits = nil, nil
	r.mu.Unlock()
	r.put(all)
}
