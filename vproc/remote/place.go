package remote

import (
	"context"
	"slices"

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

// settled reports whether a process is here, if there is one, and the caller's kernel can execute a call to it.
func (m *Remote) settled(pid id.PID) bool { return m.native(pid) && !m.cfg.Transits.InTransit(pid) }

// elsewhere returns the node that runs a process of this home node, or 0.
func (m *Remote) elsewhere(pid id.PID) id.Node {
	if n := m.place(pid); pid.Home() == m.self && n != m.self {
		return n
	}
	return 0
}

// askPlace executes a call on the node that runs process pid, and returns that node. If it is this one, there is no
// reply, and the caller's kernel must execute the call. While the process is in transit, askPlace waits.
func (m *Remote) askPlace(ctx context.Context, pid id.PID, a ask) (reply call.Reply, at id.Node) {
	if m.homeHasGone(pid) {
		return m.askOrphan(ctx, pid, a)
	}
	search := place.Search{First: pid.Home()}
	n := search.First
	if m.native(pid) && n != m.self {
		n, _ = search.Next(n, m.self)
	}
	reply, at = m.follow(ctx, &search, n, pid, a)
	if reply.Errno == unix.ESRCH && m.homeHasGone(pid) { // it has left during the call
		return m.askOrphan(ctx, pid, a)
	}
	if at == 0 && reply.Errno == unix.ESRCH && m.forsaken(ctx, pid, a.r) {
		return call.Reply{}, m.self
	}
	return reply, at
}

// follow continues a search at node n. Its results are those of askPlace. at is 0 if the process was not found, or if
// this daemon has executed the call.
func (m *Remote) follow(ctx context.Context, search *place.Search, n id.Node, pid id.PID,
	a ask) (reply call.Reply, at id.Node) {
	for n != 0 {
		var redirect id.Node
		switch at = n; {
		case n == m.self && a.member == 0 && m.settled(pid):
			return call.Reply{}, m.self
		case n == m.self && a.r.Nr == call.PidfdOpen: // only the kernel can execute it
			if redirect = m.redirect(pid); m.native(pid) && m.accepts(pid) {
				return call.Reply{}, m.self
			}
			reply.Errno = unix.ESRCH
		case n == m.self:
			reply, redirect = m.serveProcess(ctx, pid, a)
			at = 0
		case !m.up(n):
			return call.Reply{Errno: unix.ESRCH}, n
		default:
			reply, redirect = m.ask(ctx, n, a)
		}
		if redirect == 0 && reply.Errno != unix.ESRCH {
			return reply, at
		}
		var inTransit bool
		if n, inTransit = search.Next(n, redirect); inTransit && retry.Pause(ctx, place.TransitPause) != nil {
			return call.Reply{Errno: unix.ETIMEDOUT}, 0
		}
	}
	return call.Reply{Errno: unix.ESRCH}, 0
}

// forsaken reports whether only the local surrogate of a process is left, after r has failed with ESRCH.
func (m *Remote) forsaken(ctx context.Context, pid id.PID, r *call.Request) bool {
	if m.cfg.Forsaken == nil || m.elsewhere(pid) == 0 {
		return false
	}
	if r.Nr == call.Tgkill || r.Nr == call.RtTgsigqueueinfo { // perhaps only the thread is missing
		reply, _ := m.follow(ctx, &place.Search{First: m.self}, m.self, pid, ask{r: existenceOf(r, pid)})
		if reply.Errno != unix.ESRCH {
			return false
		}
	}
	return m.cfg.Forsaken(pid)
}

// accepts reports whether a local process can take a call now.
func (m *Remote) accepts(pid id.PID) bool {
	release, ok := m.cfg.Transits.Hold(pid)
	if ok {
		release()
	}
	return ok
}

// redirect returns the redirect for a process that was not found here; see place.Search.
func (m *Remote) redirect(pid id.PID) id.Node {
	if m.cfg.Transits.InTransit(pid) {
		return m.self
	}
	return m.elsewhere(pid)
}

// serveProcess executes a call to one process if it is here. Otherwise it returns ESRCH and the redirect. A call that
// has been executed here gets its recorded result, even if the process has left since.
func (m *Remote) serveProcess(ctx context.Context, pid id.PID, a ask) (reply call.Reply, redirect id.Node) {
	reply.Errno = unix.ESRCH
	if a.member == 0 && manner(a.r) == call.Once && m.answers.knows(a.r.Origin) {
		reply = m.outcome(ctx, a)
	} else if release, ok := m.cfg.Transits.Hold(pid); ok {
		defer release()
		switch {
		case !m.native(pid) || pid.Home() == 0:
		case a.r.Nr == call.PidfdOpen:
			reply = m.openHere(a.r)
		case a.member == 0:
			reply = m.outcome(ctx, a)
		case !slices.Contains(m.protected(), int(pid)):
			return m.runMember(a.r, pid), 0
		}
	}
	if reply.Errno == unix.ESRCH {
		redirect = m.redirect(pid)
	}
	return reply, redirect
}

// executes reports whether calls of other nodes to a pidfd of pid are executed here.
func (m *Remote) executes(pid id.PID) bool {
	home := pid.Home()
	return home == m.self || home != 0 && m.native(pid)
}
