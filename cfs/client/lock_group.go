package client

import (
	"slices"
	"sync"
	"time"

	"ssi/cfs/holder"
)

// maxAllowedCache limits the cached results of searches for lock holders.
const maxAllowedCache = 4096

// Group connects the clients of one node, because a lock on one file system may protect files on another. The zero
// value is ready to use. Its mutex is taken after Client.mu.
type Group struct {
	// Changed, if not nil, gets the holders of all clients after each change. It must not call the Group.
	Changed func(holder.List)
	// LostElsewhere, if not nil, returns the holders of lost locks outside CFS. It is called at each
	// renewal of a lease, and before each use of a result that is not empty. It must not block or call the Group.
	// While it fails, all changes wait.
	LostElsewhere func() ([]holder.Set, error)

	mu      sync.Mutex
	members []*membership
	epoch   uint64 // counts the changes of the members' holders
	changed notifier
	allowed map[any]bool // each holder.Process and holder.File that is unaffected in this epoch

	external       []holder.Set // the last result of LostElsewhere
	externalFailed bool         // LostElsewhere has failed
}

// membership is what a client has published to its group.
type membership struct {
	client        *Client
	leaseEnd      time.Time
	suspended     bool
	lost, inDoubt []holder.Set
}

// groupView is the state of a group as it concerns one client.
type groupView struct {
	epoch   uint64
	changed <-chan struct{}
	lost    []holder.Set // the holders of lost locks
	inDoubt []holder.Set // the holders of locks of other clients that are suspended
	foreign bool         // another file system contributes to lost or doubtful
	overdue bool         // another client has yet to act on the end of its lease, or lost is incomplete
}

func (g *Group) member(c *Client) *membership {
	for _, m := range g.members {
		if m.client == c {
			return m
		}
	}
	m := &membership{client: c}
	g.members = append(g.members, m)
	return m
}

func (m *membership) overdue() bool {
	return !m.suspended && !m.leaseEnd.IsZero() && time.Until(m.leaseEnd) <= 0
}

func (g *Group) renew(c *Client, leaseEnd time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := g.member(c)
	if m.overdue() {
		g.changed.wake()
	}
	m.leaseEnd = leaseEnd
	g.readExternal()
}

func (g *Group) readExternal() {
	if g.LostElsewhere == nil {
		return
	}
	lost, err := g.LostElsewhere()
	same := slices.EqualFunc(lost, g.external, func(a, b holder.Set) bool { return a.File == b.File })
	if unknown := err != nil; !same || unknown != g.externalFailed {
		g.external, g.externalFailed, g.epoch, g.allowed = lost, unknown, g.epoch+1, nil
		g.changed.wake()
	}
}

func (g *Group) publish(c *Client, suspended bool, lost, inDoubt []holder.Set) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := g.member(c)
	if len(lost)+len(inDoubt)+len(m.lost)+len(m.inDoubt) > 0 {
		g.epoch, g.allowed = g.epoch+1, nil
	}
	m.suspended, m.lost, m.inDoubt = suspended, lost, inDoubt
	g.notify()
}

func (g *Group) notify() {
	var all holder.List
	for _, m := range g.members {
		all.Lost, all.Doubtful = append(all.Lost, m.lost...), append(all.Doubtful, m.inDoubt...)
	}
	if g.Changed != nil {
		g.Changed(all)
	}
	g.changed.wake()
}

func (g *Group) remove(c *Client) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members = slices.DeleteFunc(g.members, func(m *membership) bool { return m.client == c })
	if g.changed.wake(); c.left { // otherwise the next process continues with these holders
		g.notify()
	}
}

func (g *Group) view(c *Client) groupView {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.external) > 0 {
		g.readExternal()
	}
	v := groupView{epoch: g.epoch, changed: g.changed.next(), lost: slices.Clone(g.external),
		foreign: len(g.external) > 0, overdue: g.externalFailed}
	for _, m := range g.members {
		v.lost = append(v.lost, m.lost...)
		if m.client != c {
			v.inDoubt = append(v.inDoubt, m.inDoubt...)
			v.foreign = v.foreign || len(m.lost)+len(m.inDoubt) > 0
			v.overdue = v.overdue || m.overdue()
		}
	}
	return v
}

// verdict is what the state of the locks means for a request.
type verdict int

const (
	refuse verdict = iota
	postpone
	allow
)

// decide returns the verdict for subject, a process or a file. affected reports whether the given lock holders involve
// that subject.
func (g *Group) decide(v groupView, subject any, affected func([]holder.Set) (bool, error)) (verdict, error) {
	g.mu.Lock()
	allowed := g.allowed[subject]
	g.mu.Unlock()
	if allowed {
		return allow, nil
	}
	for result, sets := range [...][]holder.Set{refuse: v.lost, postpone: v.inDoubt} {
		if len(sets) == 0 {
			continue
		}
		if is, err := affected(sets); err != nil {
			return refuse, err
		} else if is {
			return verdict(result), nil
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.allowed == nil || len(g.allowed) >= maxAllowedCache {
		g.allowed = map[any]bool{}
	}
	g.allowed[subject] = g.epoch == v.epoch
	return allow, nil
}
