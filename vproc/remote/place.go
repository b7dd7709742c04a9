package remote

import (
	"context"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/vproc/place"
)

// place is the node on which a process lives, as far as this one knows: where it was
// placed, or the one in whose window its PID lies. What is of window 0 is here.
func (m *Remote) place(pid id.PID) id.Node {
	home := pid.Home()
	if home == 0 {
		return m.self
	}
	if m.cfg.Lives != nil {
		if n, ok := m.cfg.Lives(pid); ok {
			return n
		}
	}
	return home
}

// native tells whether a process is here, if there is one.
func (m *Remote) native(pid id.PID) bool { return m.place(pid) == m.self }

// elsewhere is the node that is to be asked for r instead of this one, its home.
// file is the target of a call by pidfd, which means what was here when it was
// opened. A call that was begun here before the process was placed stays here: it
// is not to be done twice.
func (m *Remote) elsewhere(r *call.Request) (n id.Node, ok bool) {
	t := r.Target()
	if t.Kind != call.OfProcess || id.PID(t.ID).Home() != m.self {
		return 0, false
	}
	n = m.place(id.PID(t.ID))
	return n, n != m.self && (manner(r) != call.Once || !m.answers.knows(r.Origin))
}

// inTransit reports whether a process that was not found here is migrating to or from this node.
func (m *Remote) inTransit(pid id.PID) bool { return m.cfg.InTransit != nil && m.cfg.InTransit(pid) }

// askPlace executes a call on the node that runs process pid, and returns that node. If it is this one, there is no
// reply, and the caller's kernel must execute the call. While the process is in transit, askPlace waits.
func (m *Remote) askPlace(ctx context.Context, pid id.PID, a ask) (reply call.Reply, at id.Node) {
	search := place.Search{First: pid.Home()}
	if m.native(pid) {
		return call.Reply{}, m.self
	} else if m.mayBeOrphan(pid) {
		var unsure bool
		if search.First, unsure = m.search(ctx, pid); unsure { // ESRCH would mean that the process has ended
			return call.Reply{Errno: unix.ETIMEDOUT}, 0
		}
	}
	for n := search.First; n != 0; {
		var redirect id.Node
		switch {
		case n == m.self && m.native(pid):
			return call.Reply{}, m.self
		case n == m.self && m.inTransit(pid):
			redirect = m.self
		case n == m.self && pid.Home() == m.self:
			redirect = m.place(pid)
		case n == m.self:
		case !m.up(n):
			return call.Reply{Errno: unix.ESRCH}, n
		default:
			if reply, redirect = m.ask(ctx, n, a); redirect == 0 && reply.Errno != unix.ESRCH {
				return reply, n
			}
		}
		var inTransit bool
		if n, inTransit = search.Next(n, redirect); inTransit && retry.Pause(ctx, place.TransitPause) != nil {
			return call.Reply{Errno: unix.ETIMEDOUT}, 0
		}
	}
	if m.cfg.Forsaken != nil && m.cfg.Forsaken(pid) {
		return call.Reply{}, m.self
	}
	return call.Reply{Errno: unix.ESRCH}, 0
}

// executes tells whether calls of other nodes to pid, or to a pidfd of it, are
// executed here, after elsewhere has said that no other node is to be asked.
func (m *Remote) executes(pid id.PID) bool {
	home := pid.Home()
	return home == m.self || home != 0 && m.native(pid)
}
