package remote

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/member"
	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/vproc/place"
)

// searchTime is how long a node may take to say whether it has a process.
const searchTime = 2 * time.Second

// mayBeOrphan reports whether the home of a PID has run and is down, and this node does not have the process: one
// that had moved lives on, and nobody can be asked where.
func (m *Remote) mayBeOrphan(pid id.PID) bool {
	return m.place(pid) == pid.Home() && m.homeHasGone(pid)
}

// homeHasGone reports whether the home of a PID is another node, which has run and is down.
func (m *Remote) homeHasGone(pid id.PID) bool {
	home := pid.Home()
	if home == 0 || home == m.self || m.cfg.Members == nil {
		return false
	}
	state := m.cfg.Members().Get(home).State
	return state != member.NeverUp && !state.Running()
}

// nowhere reports whether it is known without a question that there is no such process.
func (m *Remote) nowhere(pid id.PID) bool {
	n := m.place(pid)
	return !m.up(n) && !m.mayBeOrphan(pid) && !m.up(n) // the home node may return between the first two
}

// askOrphan is askPlace for a process whose home node is down. Only the same node's second ESRCH is final, because the
// process may migrate between the search and the call.
func (m *Remote) askOrphan(ctx context.Context, pid id.PID, a ask) (reply call.Reply, at id.Node) {
	for previous := id.Node(0); ; {
		host, unsure := m.search(ctx, pid)
		if unsure { // ESRCH would mean that the process has ended
			return call.Reply{Errno: unix.ETIMEDOUT}, 0
		}
		reply, at = m.follow(ctx, &place.Search{First: host}, host, pid, a)
		if reply.Errno != unix.ESRCH || host == 0 || host == previous {
			return reply, at
		}
		previous = host
	}
}

// Search is the node of a process that has outlived its home, or 0.
func (m *Remote) Search(ctx context.Context, pid id.PID) (n id.Node) {
	if m.homeHasGone(pid) {
		n, _ = m.search(ctx, pid)
	}
	return n
}

// search returns the node that runs a process, or 0, and waits while that is in transit. It also reports whether the
// process may run on a node that has not answered.
func (m *Remote) search(ctx context.Context, pid id.PID) (_ id.Node, unsure bool) {
	for {
		if m.native(pid) && m.accepts(pid) {
			return m.self, false
		}
		inTransit := m.cfg.Transits.InTransit(pid)
		found, redirected, silent := m.askAll(ctx, pid)
		switch {
		case found != 0:
			return found, false
		case silent:
			return 0, true
		case !inTransit && !redirected && !m.cfg.Transits.InTransit(pid) && !m.native(pid):
			return 0, false
		case retry.Pause(ctx, place.TransitPause) != nil:
			return 0, true
		}
	}
}

// ownRequest returns a call of this daemon that asks about a process.
func (m *Remote) ownRequest(nr call.Nr, pid id.PID) *call.Request {
	return &call.Request{Nr: nr, Args: [6]uint64{uint64(pid)},
		Caller: call.Caller{Node: m.self, PID: 1, TID: 1}, Origin: call.Origin{Node: m.self}}
}

// askAll asks the other nodes whether they run a process. redirected reports that one of them has it in transit, and
// silent that one has not answered.
func (m *Remote) askAll(ctx context.Context, pid id.PID) (found id.Node, redirected, silent bool) {
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	question := m.ownRequest(call.Getpgid, pid)
	var mu sync.Mutex
	var g sync.WaitGroup
	for _, n := range m.cfg.Peers.Nodes() {
		if n == m.self {
			continue
		}
		g.Go(func() {
			reply, to := m.ask(ctx, n, ask{r: question})
			mu.Lock()
			defer mu.Unlock()
			if to == 0 && reply.Errno == 0 {
				found = n
				cancel()
			}
			redirected, silent = redirected || to == n, silent || reply.Errno == unix.ETIMEDOUT
		})
	}
	g.Wait()
	return found, redirected, silent
}
