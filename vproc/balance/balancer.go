package balance

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/retry"
)

const (
	// MaxMoves is how many processes may leave a node at once; one more may after each moveEvery.
	MaxMoves  = 12
	moveEvery = 500 * time.Millisecond

	// A process that has come stays for as long as it had lived before, from guestRest to returnRest: so its moves
	// become rarer. Back on a node that has sent it away, it stays until returnRest after that.
	guestRest  = 5 * time.Second
	returnRest = time.Minute
	// refusedRest is how long it is left alone after a move has failed; twice as long after each further one.
	refusedRest = time.Minute
	maxDoubling = 10

	// What a move is taken to cost: by itself, for each MiB, and for each socket or pipe that stays behind.
	moveCost    = 30 * time.Millisecond
	mibCost     = 10 * time.Millisecond
	channelCost = 250 * time.Millisecond
)

// Task is a registered process of this node that is runnable.
type Task struct {
	PID      id.PID
	Start    uint64 // tells it from others that had its PID
	Name     string
	Threads  int           // that are runnable
	Age, CPU time.Duration // since it began or arrived on this node, and the CPU time that it has used here
	Before   time.Duration // its age when it came
	Guest    bool          // its home is another node
	Bytes    uint64        // of memory that would be sent
	Channels int           // sockets and pipes beside its standard streams
	Unfit    string        // why it must not move, as far as that is known without a try
}

func (t *Task) cost() time.Duration {
	return moveCost + time.Duration(t.Bytes>>20)*mibCost + time.Duration(t.Channels)*channelCost
}

// history is what is remembered of a process.
type history struct {
	start       uint64
	since, seen time.Time     // the first and the last of the looks in a row at which it was runnable
	look        int           // the number of the last
	backoff     time.Duration // the delay after the latest failed move; 0 if none has failed
	refusedBy   id.Node
	why         string
	until       time.Time // it is left alone
}

// Balancer decides which processes leave one node.
type Balancer struct {
	self   id.Node
	tasks  []Task // of the last look
	looks  int
	known  map[id.PID]*history
	left   map[id.PID]time.Time
	budget rate.Bucket
	first  bool // the look before the last has found nothing
	stuck  bool // there was room, and none of the tasks was worth it
}

// New makes the balancer of a node.
func New(self id.Node) *Balancer {
	return &Balancer{self: self, known: map[id.PID]*history{}, left: map[id.PID]time.Time{},
		budget: rate.Bucket{Burst: MaxMoves, Every: moveEvery}}
}

// Clone is a balancer that knows the same, and goes its own way.
func (b *Balancer) Clone() *Balancer {
	c := *b
	c.tasks, c.known, c.left = slices.Clone(b.tasks), maps.Clone(b.known), maps.Clone(b.left)
	for pid, h := range c.known {
		own := *h
		c.known[pid] = &own
	}
	return &c
}

// Observe takes a look at the node, and keeps the slice. Only what is runnable at two looks in a row moves.
func (b *Balancer) Observe(tasks []Task, now time.Time) {
	b.looks++
	b.tasks, b.first = tasks, len(b.tasks) == 0
	b.stuck = b.stuck && !b.first
	for _, t := range tasks {
		h := b.known[t.PID]
		if h == nil || h.start != t.Start {
			h = &history{start: t.Start, look: -1}
			b.known[t.PID] = h
		}
		if h.look != b.looks-1 {
			h.since = now
		}
		h.look, h.seen = b.looks, now
	}
	maps.DeleteFunc(b.known, func(_ id.PID, h *history) bool {
		return h.look != b.looks && now.Sub(h.until) > refusedRest
	})
	maps.DeleteFunc(b.left, func(_ id.PID, at time.Time) bool { return now.Sub(at) > returnRest })
	slices.SortFunc(b.tasks, func(x, y Task) int {
		return cmp.Or(cmp.Compare(b.worth(&y), b.worth(&x)), cmp.Compare(x.PID, y.PID))
	})
}

// ahead is for how long a task is expected to go on: as long as it has been busy. That is how the lifetimes of
// processes are distributed.
func (b *Balancer) ahead(t *Task) time.Duration {
	h := b.known[t.PID]
	return max(t.CPU, h.seen.Sub(h.since))
}

func (b *Balancer) worth(t *Task) float64 { return float64(b.ahead(t)) / float64(t.cost()) }

// held is why a task stays whatever the loads are, or empty.
func (b *Balancer) held(t *Task, now time.Time) string {
	h := b.known[t.PID]
	_, back := b.left[t.PID]
	switch {
	case t.Unfit != "":
		return t.Unfit
	case now.Before(h.until):
		return "its last migration failed: " + h.why
	case back || (t.Guest || t.Before > 0) && t.Age < min(max(t.Before, guestRest), returnRest):
		return "it arrived only recently"
	case h.seen.Equal(h.since):
		return "it has only just become busy"
	}
	return ""
}

// Ready is how many processes could move if there were room.
func (b *Balancer) Ready(now time.Time) (n int) {
	for i := range b.tasks {
		if b.held(&b.tasks[i], now) == "" {
			n++
		}
	}
	return n
}

// Offers is for how many processes the other nodes should leave room. A node that has just become busy claims it a
// look ahead: others may have begun a moment earlier, and would take it all at once.
func (b *Balancer) Offers(now time.Time) (n int) {
	want := b.Ready(now)
	if b.first {
		want = len(b.tasks)
	}
	for budget := b.budget; !b.stuck && n < want && budget.Take(now); {
		n++
	}
	return n
}

// Decision is what becomes of a process, or with PID 0 a remark about nodes.
type Decision struct {
	PID  id.PID
	Name string
	To   id.Node // 0: it stays
	Why  string
}

// Decide is the moves to make now. The caller reports each by Moved or Refused before the next look.
func (b *Balancer) Decide(t Table, now time.Time) []Decision {
	p := b.plan(t, now)
	b.budget, b.stuck = p.budget, p.stuck && len(p.moves) == 0
	return p.moves
}

// Explain is what Decide would do, and why not more. It changes nothing.
func (b *Balancer) Explain(t Table, now time.Time) []Decision {
	p := b.plan(t, now)
	all := p.moves
	for i := range b.tasks {
		task := &b.tasks[i]
		if !slices.ContainsFunc(p.moves, func(d Decision) bool { return d.PID == task.PID }) {
			why := cmp.Or(b.held(task, now), p.stays[task.PID], p.end)
			all = append(all, Decision{PID: task.PID, Name: task.Name, Why: why})
		}
	}
	if len(all) == 0 {
		all = append(all, Decision{Why: "nothing moves: no registered program is busy"})
	}
	for _, l := range t {
		if why := l.Unusable(now); why != "" && l.Node != b.self && len(b.tasks) > 0 {
			all = append(all, Decision{Why: fmt.Sprintf("node %d is not a target: %s", l.Node, why)})
		}
	}
	return all
}

// Moved tells that a process has left.
func (b *Balancer) Moved(d Decision, now time.Time) { b.left[d.PID] = now }

// Refused tells that a move has failed, and reports whether that is the first of this process.
func (b *Balancer) Refused(d Decision, why string, now time.Time) (first bool) {
	h := b.known[d.PID]
	if h == nil {
		return false
	}
	first = h.backoff == 0
	h.backoff = max(refusedRest, retry.Next(h.backoff, refusedRest<<maxDoubling))
	h.until = now.Add(h.backoff)
	h.refusedBy, h.why = d.To, why
	return first
}
