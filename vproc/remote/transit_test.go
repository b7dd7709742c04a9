package remote

import (
	"log/slog"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/vproc/place"
)

// A signal to a group pursues the members that one node has skipped and no other has covered.
func TestGroupInTransit(t *testing.T) {
	needInside(t)
	group := 2<<id.PIDShift + 300
	skipped, covered := id.PID(group+1), id.PID(group+2)
	for _, reports := range []bool{true, false} {
		var pursued []id.PID
		m, err := New(Config{Self: 1, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Peers: peersFunc(func(n id.Node, a ask) []byte {
			reply := call.Reply{Errno: unix.ESRCH}
			switch {
			case a.member != 0 && n == 2:
				return encodeMoved(3)
			case a.member != 0:
				pursued, reply.Errno = append(pursued, a.member), 0
			case n == 2:
				reply.Out = place.Moves{Moving: []id.PID{skipped, covered}}.Encode()
			case reports:
				reply.Out = place.Moves{Arrived: []id.PID{covered}}.Encode()
			}
			return reply.Append(nil)
		})})
		testkit.Must(t, err)
		r := &call.Request{Nr: call.Kill, Args: [6]uint64{-uint64(group), 40}, Caller: caller(0), Origin: call.Origin{Node: 1, Incarnation: 1, Seq: 1}}
		want := []id.PID{skipped}
		if !reports {
			want = append(want, covered)
		}
		if got := said(m.Handle(t.Context(), r)); got != "0" || !slices.Equal(pursued, want) {
			t.Errorf("reports %v: kill: %s after calls to %v, want 0 after %v", reports, got, pursued, want)
		}
		m.Close()
	}
}

// A node skips a migrating member only for a caller that will pursue it, and a pursuit reaches only a member.
func TestMemberInTransit(t *testing.T) {
	w := newWorld(t)
	pid, other := w.here(Start{Args: sleeps()}), w.here(Start{Args: sleeps()})
	table := place.New(1)
	m, err := New(Config{Self: 1, Peers: w.peers, Log: slog.New(slog.DiscardHandler), Dir: t.TempDir(), Transits: table})
	testkit.Must(t, err)
	defer m.Close()
	table.BeginDeparture(id.PID(pid))
	for name, c := range map[string]struct {
		outLen  uint32
		member  int
		want    unix.Errno
		reports bool
	}{
		"older caller": {0, 0, 0, false},
		"group":        {wantMoves, 0, unix.ESRCH, true},
		"member":       {0, pid, 0, false},
		"not a member": {0, other, unix.ESRCH, false},
	} {
		r := w.request(caller(0), call.Kill, -pid, int(unix.SIGWINCH))
		r.Caller.Node, r.Origin.Node, r.OutLen = 3, 3, c.outLen
		b, err := m.ServeCall(t.Context(), 3, ask{r: r, member: id.PID(c.member)}.encode())
		testkit.Must(t, err)
		reply, to, err := decodeAnswer(b)
		testkit.Must(t, err)
		if moves, _ := place.DecodeMoves(reply.Out); reply.Errno != c.want || to != 0 || moves.Skips(id.PID(pid)) != c.reports {
			t.Errorf("%s: %+v, node %d", name, reply, to)
		}
	}
}

// A signal to a missing thread does not make the home node forget where the process runs.
func TestMissingThreadIsNotForsaken(t *testing.T) {
	needInside(t)
	pid := uint64(1<<id.PIDShift + 30000)
	for _, exists := range []bool{true, false} {
		forsaken := false
		m, err := New(Config{Self: 1, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
			Lives:    func(id.PID) (id.Node, bool) { return 2, true },
			Forsaken: func(id.PID) bool { forsaken = true; return true },
			Peers: peersFunc(func(_ id.Node, a ask) []byte {
				if exists && a.r.Nr != call.Tgkill {
					return (&call.Reply{}).Append(nil)
				}
				return (&call.Reply{Errno: unix.ESRCH}).Append(nil)
			})})
		testkit.Must(t, err)
		m.Handle(t.Context(), &call.Request{Nr: call.Tgkill, Args: [6]uint64{pid, pid + 1}, Caller: caller(0), Origin: call.Origin{Node: 1, Incarnation: 1, Seq: 1}})
		if forsaken == exists {
			t.Errorf("the process exists: %v; it was forsaken: %v", exists, forsaken)
		}
		m.Close()
	}
}
