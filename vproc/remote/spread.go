package remote

import (
	"context"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/vproc/place"
)

// toMany executes a call to a group, a user or everyone: on all other nodes in parallel, then on this one, and last
// for each process that a migration has hidden from them (place.Moves).
func (m *Remote) toMany(ctx context.Context, r *call.Request, t call.Target) call.Outcome {
	asking, done := m.whileNeeded(ctx, r, t)
	all, reports := m.askOthers(asking, r)
	done()
	replies := slices.DeleteFunc(all, func(one call.Reply) bool { return one.Errno == unix.ETIMEDOUT })
	if len(replies) < len(all) && m.spansNodes(r, t) {
		return call.Fail(unix.ETIMEDOUT) // success on this node must not hide the missed members
	}
	moves, release := m.holdMoves(r, t)
	reports[m.self] = moves
	missed := place.Missed(slices.Collect(maps.Values(reports))...)
	if len(missed) == 0 && len(moves.Moving) == 0 {
		defer release()
		reply, ok := m.here(ctx, r, t, combine(r, replies))
		return call.Outcome{Continue: !ok, Reply: reply}
	}
	replies = append(replies, m.outcome(ctx, ask{r: r, moves: moves}))
	release()
	for _, pid := range missed {
		search := place.Search{First: firstToAsk(pid, reports)}
		reply, _ := m.follow(ctx, &search, search.First, pid, ask{r: r, member: pid})
		if reply.Errno == unix.ETIMEDOUT {
			return call.Fail(unix.ETIMEDOUT)
		}
		replies = append(replies, reply)
	}
	return call.Outcome{Reply: combine(r, replies)}
}

// holdMoves is Transits.HoldMoves for a call. SIGMIGRATE does not pursue a process that is already migrating.
func (m *Remote) holdMoves(r *call.Request, t call.Target) (_ place.Moves, release func()) {
	switch {
	case r.SendsMigrate():
		return place.Moves{}, func() {}
	case t.Kind == call.OfGroup:
		return m.cfg.Transits.HoldMoves(id.PID(t.ID))
	}
	return m.cfg.Transits.HoldMoves(0)
}

// firstToAsk returns the home node of a missed process. If that is down or too old to send a report, it returns a node
// that has skipped the process.
func firstToAsk(pid id.PID, reports map[id.Node]place.Moves) id.Node {
	if _, ok := reports[pid.Home()]; !ok {
		for n, moves := range reports {
			if moves.Skips(pid) {
				return n
			}
		}
	}
	return pid.Home()
}

// serveMany executes this node's part of another node's call to several processes.
func (m *Remote) serveMany(ctx context.Context, a ask, t call.Target) call.Reply {
	wanted, reply := a.r.OutLen == wantMoves, call.Reply{Errno: unix.ESRCH}
	if wanted {
		var release func()
		a.moves, release = m.holdMoves(a.r, t)
		defer release()
	}
	if !m.empty(a.r) {
		reply = m.outcome(ctx, a)
	}
	if wanted {
		reply.Out = a.moves.Encode()
	}
	return reply
}

// whileNeeded returns a context that ends when this node has no lease, unless t spans nodes. done must be called.
func (m *Remote) whileNeeded(ctx context.Context, r *call.Request, t call.Target) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		if m.cfg.AwaitOutage != nil && m.cfg.AwaitOutage(ctx) && !m.spansNodes(r, t) {
			cancel()
		}
	})
	return ctx, func() { cancel(); wg.Wait() }
}

// spansNodes reports whether t may include processes on other nodes. Calls to a process group that has never left this
// node succeed without a silent node, so that job control works on an isolated one.
func (m *Remote) spansNodes(r *call.Request, t call.Target) bool {
	home := id.PID(t.ID).Home()
	return t.Kind != call.OfGroup || home != 0 && home != m.self || m.reaches(r, t) ||
		home == m.self && m.cfg.Spread != nil && m.cfg.Spread(id.PID(t.ID))
}

// askOthers has all other nodes that are UP execute r. It returns their replies and reports.
func (m *Remote) askOthers(ctx context.Context, r *call.Request) ([]call.Reply, map[id.Node]place.Moves) {
	r = new(*r)
	r.OutLen = wantMoves
	others := slices.DeleteFunc(slices.Clone(m.cfg.Peers.Nodes()), func(n id.Node) bool { return n == m.self })
	replies := make([]call.Reply, len(others))
	one := func(i int) {
		var to id.Node
		if replies[i], to = m.ask(ctx, others[i], ask{r: r}); to != 0 { // nobody lives elsewhere for all of a group
			replies[i] = call.Reply{Errno: unix.EIO}
		}
	}
	var wg sync.WaitGroup
	for i := 1; i < len(others); i++ {
		wg.Go(func() { one(i) })
	}
	if len(others) > 0 {
		one(0)
	}
	wg.Wait()
	reports := map[id.Node]place.Moves{}
	for i, n := range others {
		if moves, ok := place.DecodeMoves(replies[i].Out); ok {
			reports[n] = moves
		}
	}
	return replies, reports
}

// here does the part of this node and returns the outcome of the whole. ok is
// false if the caller's own kernel is to do it: what it says is then the outcome
// of the whole, and a signal comes from the caller itself.
func (m *Remote) here(ctx context.Context, r *call.Request, t call.Target,
	theirs call.Reply) (reply call.Reply, ok bool) {
	nobody := theirs.Errno == unix.ESRCH
	switch {
	case m.singly(r, t):
		// Neither the kernel's way here nor one call.
	case nobody, t.Kind == call.Everyone: // kill(-1) is 0 if there is anybody at all
		return call.Reply{}, false
	case r.Nr == call.Kill:
		return m.groupHere(r, t, theirs)
	}
	return combine(r, []call.Reply{theirs, m.outcome(ctx, ask{r: r})}), true
}

// groupHere does the part of this node of a signal to a group of which there is
// something elsewhere. If the caller may signal one here, it is done by its own
// kernel; otherwise there is nothing to be done here.
func (m *Remote) groupHere(r *call.Request, t call.Target, theirs call.Reply) (reply call.Reply, ok bool) {
	may := *r
	may.Args[1] = 0 // asks only
	if m.ofSession(r) && m.groupContinues(r, int(t.ID)) {
		return call.Reply{}, false
	}
	mine, err := m.runCall(named(&may, t), m.identity(&r.Caller), nil)
	switch {
	case err != nil:
		m.log.Error("cannot execute a remote system call", "op", r.Nr.String(), "err", err)
		mine = call.Reply{Errno: unix.EIO}
	case mine.Errno == 0:
		return call.Reply{}, false
	}
	return combine(r, []call.Reply{theirs, mine}), true
}
