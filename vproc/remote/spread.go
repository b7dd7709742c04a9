package remote

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
)

// toMany is for a call that means a group, a user or everyone: first the other
// nodes, all at once, then this one.
func (m *Remote) toMany(ctx context.Context, r *call.Request, t call.Target) call.Outcome {
	asking, done := m.whileNeeded(ctx, r, t)
	all := m.askOthers(asking, r)
	done()
	replies := slices.DeleteFunc(all, func(one call.Reply) bool { return one.Errno == unix.ETIMEDOUT })
	if len(replies) < len(all) && m.spansNodes(r, t) {
		return call.Fail(unix.ETIMEDOUT) // success on this node must not hide the missed members
	}
	if reply, ok := m.here(ctx, r, t, combine(r, replies)); ok {
		return call.Outcome{Reply: reply}
	}
	return call.Outcome{Continue: true}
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

// askOthers has all other nodes that are UP execute r.
func (m *Remote) askOthers(ctx context.Context, r *call.Request) []call.Reply {
	// it has its turn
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
	return replies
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
	return combine(r, []call.Reply{theirs, m.outcome(ctx, r, nil)}), true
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
