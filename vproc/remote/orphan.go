package remote

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/member"
	"ssi/internal/call"
	"ssi/internal/id"
)

// searchTime is how long a node may take to say whether it has a process.
const searchTime = 2 * time.Second

// mayBeOrphan reports whether the home of a PID has run and is down, and this node does not have the process: one
// that had moved lives on, and nobody can be asked where.
func (m *Remote) mayBeOrphan(pid id.PID) bool {
	home := pid.Home()
	return home != 0 && home != m.self && m.place(pid) == home && m.hasGone(home)
}

func (m *Remote) hasGone(n id.Node) bool {
	if m.cfg.Members == nil {
		return false
	}
	state := m.cfg.Members().Get(n).State
	return state != member.NeverUp && !state.Running()
}

// nowhere reports whether it is known without a question that there is no such process.
func (m *Remote) nowhere(pid id.PID) bool { return !m.up(m.place(pid)) && !m.mayBeOrphan(pid) }

// Search is the node of a process that has outlived its home, or 0.
func (m *Remote) Search(ctx context.Context, pid id.PID) id.Node {
	n, _ := m.search(ctx, pid)
	return n
}

// search is Search. It also reports whether the process may run on a node that has not answered.
func (m *Remote) search(ctx context.Context, pid id.PID) (_ id.Node, unsure bool) {
	if home := pid.Home(); home != 0 && m.native(pid) && m.hasGone(home) {
		return m.self, false
	}
	if !m.mayBeOrphan(pid) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	question := &call.Request{Nr: call.Getpgid, Args: [6]uint64{uint64(pid)},
		Caller: call.Caller{Node: m.self, PID: 1, TID: 1}, Origin: call.Origin{Node: m.self}}
	var found atomic.Uint32
	var silent atomic.Bool
	var g sync.WaitGroup
	for _, n := range m.cfg.Peers.Nodes() {
		if n == m.self {
			continue
		}
		g.Go(func() {
			if reply, to := m.ask(ctx, n, ask{r: question}); to == 0 && reply.Errno == 0 {
				found.Store(uint32(n))
				cancel()
			} else if reply.Errno == unix.ETIMEDOUT {
				silent.Store(true)
			}
		})
	}
	g.Wait()
	return id.Node(found.Load()), found.Load() == 0 && silent.Load()
}
