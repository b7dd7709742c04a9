package balance

import (
	"fmt"
	"math"
	"time"

	"ssi/internal/id"
	"ssi/internal/rate"
)

// plan is one play through the moves of all nodes. The node whose tasks are slowest gives one to where it would be
// fastest, and so on; ties go to the lower number.
type plan struct {
	*Balancer
	now    time.Time
	nodes  Table // as they will be
	own    *Load
	ready  []*Task // the most worthwhile first
	budget rate.Bucket

	moves []Decision
	stays map[id.PID]string // why, for those that were considered
	end   string            // why, for the others
	stuck bool
}

func (b *Balancer) plan(t Table, now time.Time) *plan {
	p := &plan{Balancer: b, now: now, budget: b.budget, stays: map[id.PID]string{}}
	nodes, own := t.usable(b.self, now)
	if own < 0 {
		p.end = "the load of its own node is not known"
		return p
	}
	p.nodes, p.own = nodes, &nodes[own]
	for i := range b.tasks {
		if task := &b.tasks[i]; b.held(task, now) == "" {
			p.ready = append(p.ready, task)
		}
	}
	for i := range nodes {
		nodes[i].Offers = min(nodes[i].Offers, MaxMoves)
		nodes[i].Recent = math.Round(nodes[i].Recent) // so that tables of different moments agree
	}
	for p.own.Offers = len(p.ready); p.end == ""; {
		p.step()
	}
	return p
}

// step plays one move, or finds that this node makes no more.
func (p *plan) step() {
	switch {
	case p.own.Running <= p.own.CPUs:
		p.end = "its node has a CPU for each task"
		return
	case len(p.ready) == 0:
		p.end = "no other process is ready"
		return
	}
	from := p.giver()
	to := p.taker(from, &Task{Threads: 1}, 0)
	switch {
	case to == nil: // nor for the others, which are better off
		p.end = fmt.Sprintf("no node has room to run it clearly faster than its own, with %s",
			crowd(p.own, p.own.Running))
	case from != p.own:
		shift(from, to, &Task{Threads: 1})
	default:
		task := p.ready[0]
		p.ready = p.ready[1:]
		p.consider(task)
	}
}

// giver is the node whose turn it is.
func (p *plan) giver() (from *Load) {
	for i := range p.nodes {
		l := &p.nodes[i]
		if l.Offers > 0 && l.Running > l.CPUs && (from == nil || l.pace(l.Running) < from.pace(from.Running)) {
			from = l
		}
	}
	return from
}

// expected is how many tasks a newcomer would find: a pause of a busy node is no room.
func (l *Load) expected() int { return max(l.Running, int(l.Recent)) }

// taker is the best node for a task, if that is clearly better than its own.
func (p *plan) taker(from *Load, t *Task, avoid id.Node) (to *Load) {
	pace := func(l *Load) float64 { return l.pace(l.expected() + t.Threads) }
	for i := range p.nodes {
		l := &p.nodes[i]
		if l == from || l.Node == avoid || !l.holds(t.Bytes) || pace(l) < margin*from.pace(from.Running) {
			continue
		}
		if to == nil || pace(l) > pace(to) || pace(l) == pace(to) && l.expected()*to.CPUs < to.expected()*l.CPUs {
			to = l
		}
	}
	return to
}

// consider moves a task of this node, if that pays.
func (p *plan) consider(t *Task) {
	to := p.taker(p.own, t, p.known[t.PID].refusedBy) // the fault may have been that node's
	if to == nil {
		to = p.taker(p.own, t, 0)
	}
	if to == nil {
		p.stuck = true
		p.stays[t.PID] = fmt.Sprintf("no node has room for its %d busy threads and %d MiB", t.Threads, t.Bytes>>20)
		return
	}
	faster := to.pace(to.expected()+t.Threads) / p.own.pace(p.own.Running)
	gain := time.Duration(float64(p.ahead(t)) * (1 - 1/faster))
	sum := fmt.Sprintf("would save %.2f s and cost %.2f s", gain.Seconds(), t.cost().Seconds())
	switch {
	case t.Guest && to.pace(to.expected()+t.Threads) < margin*p.own.pace(int(p.own.Recent)):
		p.stuck = true // else it would flee from each burst, round and round
		p.stays[t.PID] = "it came from another node, and this node has been busy only briefly"
	case gain <= t.cost():
		p.stuck = true
		p.stays[t.PID] = fmt.Sprintf("a move to node %d %s (%d MiB, %d sockets and pipes)", to.Node, sum, t.Bytes>>20,
			t.Channels)
	case !p.budget.Take(p.now):
		p.end = "its node has reached the migration rate limit"
	default:
		p.moves = append(p.moves, Decision{PID: t.PID, Name: t.Name, To: to.Node, Why: fmt.Sprintf(
			"%s here, %s there; it %s", crowd(p.own, p.own.Running), crowd(to, to.expected()), sum)})
		shift(p.own, to, t)
	}
}

func shift(from, to *Load, t *Task) {
	from.Running -= t.Threads
	from.Recent -= float64(t.Threads)
	from.Offers--
	to.Running += t.Threads
	to.Recent += float64(t.Threads)
	to.MemAvailable -= t.Bytes
}

func crowd(l *Load, tasks int) string { return fmt.Sprintf("%d tasks on %d CPUs", tasks, l.CPUs) }
