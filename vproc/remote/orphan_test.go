package remote

import (
	"log/slog"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cluster/member"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// A call finds a process whose home node leaves during the call, or that migrates while that node is down.
func TestOrphanIsFound(t *testing.T) {
	needInside(t)
	const pid = 4<<id.PIDShift + 300
	absent, there := (&call.Reply{Errno: unix.ESRCH}).Append(nil), (&call.Reply{}).Append(nil)
	for name, c := range map[string]struct {
		home    member.State
		answers map[id.Node][][]byte // in order; the last is repeated
		want    string
	}{
		"home leaves":            {member.Shutdown, map[id.Node][][]byte{2: {there}, 3: {absent}, 4: {absent}}, "0"},
		"in transit":             {member.Down, map[id.Node][][]byte{2: {encodeMoved(2), there}, 3: {absent}}, "0"},
		"moves after the search": {member.Down, map[id.Node][][]byte{2: {there, encodeMoved(2)}, 3: {absent, there}}, "0"},
		"exits after the search": {member.Down, map[id.Node][][]byte{2: {there, absent}, 3: {absent}}, "ESRCH"},
	} {
		var mu sync.Mutex
		view := func() *member.View {
			mu.Lock()
			defer mu.Unlock()
			return &member.View{Nodes: []member.Node{{Node: 4, State: c.home}}}
		}
		m, err := New(Config{Self: 1, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Members: view,
			Peers: peersWithHome{view, func(n id.Node, _ ask) []byte {
				mu.Lock()
				defer mu.Unlock()
				answer := c.answers[n][0]
				if c.home = member.Down; len(c.answers[n]) > 1 {
					c.answers[n] = c.answers[n][1:]
				}
				return answer
			}}})
		testkit.Must(t, err)
		r := &call.Request{Nr: call.Kill, Args: [6]uint64{pid}, Caller: caller(0), Origin: call.Origin{Node: 1, Incarnation: 1, Seq: 1}}
		if got := said(m.Handle(t.Context(), r)); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
		m.Close()
	}
}

// peersWithHome also has node 4 while the view says that it runs.
type peersWithHome struct {
	view func() *member.View
	peersFunc
}

func (p peersWithHome) Nodes() []id.Node {
	if p.view().Get(4).State.Running() {
		return []id.Node{1, 2, 3, 4}
	}
	return p.peersFunc.Nodes()
}

// A process whose home is down is reported as ended only when every node has denied having it.
func TestOrphanOnSilentNode(t *testing.T) {
	w := newWorld(t)
	const pid = 4<<id.PIDShift + 300
	if got := said(w.call(caller(0), call.Kill, pid, 0)); got != "ESRCH" {
		t.Errorf("all nodes answer: %s", got)
	}
	w.peers.setHook(func(string) error { return errno.New(errno.Unavailable, "call", 2, "the connection is lost") })
	if got := said(w.call(caller(0), call.Kill, pid, 0)); got != "ETIMEDOUT" {
		t.Errorf("a node does not answer: %s", got)
	}
}
