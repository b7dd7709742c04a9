package dlm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"ssi/cluster/registry"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

var errCut = errors.New("no answer")

// shaky is a registry that may give no answer, having done a change, or doing it later.
type shaky struct {
	state *registry.Store
	fails func() bool
	late  [][]byte
}

func (s *shaky) View(context.Context) (registry.View, error) { return s.state.View(), nil }

func (s *shaky) Txn(_ context.Context, system bool, checks []*registry.Compare,
	ops ...*registry.Op) (*registry.Result, error) {
	cmd, err := registry.EncodeTxn(system, checks, ops...)
	if err != nil {
		return nil, err
	}
	if s.fails() {
		s.late = append(s.late, cmd)
		return nil, errCut
	}
	result := s.state.Apply(0, cmd)
	if s.fails() {
		return nil, errCut
	}
	return registry.DecodeResult(result)
}

func never() bool { return false }

// setSpace makes nodes the members of the lockspace 0.
func setSpace(ctx context.Context, r *records, nodes ...id.Node) error {
	var s space
	for _, n := range nodes {
		s.Members = append(s.Members, peer{life: life{n, 1}})
	}
	_, err := r.swap(ctx, spaceKey(0), s, false)
	return err
}

const simNodes, simOwners, simBytes = 3, 2, 6

// model is a file's locks byte by byte, as the answers have told: 1 is shared, 2 exclusive.
type model [simNodes * simOwners][simBytes]int

func (m *model) blocked(node int, r request) bool {
	for who, bytes := range m {
		most := slices.Max(bytes[r.Start : r.End+1])
		if who != node*simOwners+int(r.Owner) && (most == 2 || most == 1 && r.Exclusive) {
			return true
		}
	}
	return false
}

func (m *model) set(node int, r request) {
	mode := map[bool]int{false: 1, true: 2}[r.Exclusive]
	if r.Op == opUnlock {
		mode = 0
	}
	for b := r.Start; b <= r.End; b++ {
		m[node*simOwners+int(r.Owner)][b] = mode
	}
}

// answered takes an answer as the kernel does, which has open requests, and checks it.
func (m *model) answered(node int, open []request, a request) ([]request, error) {
	i := slices.IndexFunc(open, func(r request) bool { return !a.Wait && !r.Wait || r == a.answer(0) })
	if i < 0 {
		return open, nil
	}
	r, want := open[i], int32(0)
	switch {
	case r.Op == opLock && m.blocked(node, r):
		want = busy
	case r.Op == opGet && m.blocked(node, r):
		want = conflicts
	case r.Op == opLock || r.Op == opUnlock:
		m.set(node, r)
	}
	if a.Op != r.Op || a.Result != want || r.Wait && want != 0 {
		return nil, fmt.Errorf("node %d: %+v gets %+v with %v", node, r, a, *m)
	}
	return slices.DeleteFunc(open, func(o request) bool { return o.Owner == r.Owner }), nil
}

func simulateLocks(ctx context.Context, seed uint64) error {
	rng := rand.New(rand.NewPCG(seed, 0))
	reg := &shaky{state: registry.NewStore(), fails: never}
	if err := setSpace(ctx, &records{store: reg, writer: "test"}, 0, 1, 2); err != nil {
		return err
	}
	reg.fails = func() bool { return rng.IntN(6) == 0 }
	var m model
	var open [simNodes][]request
	var memory [simNodes][(simOwners + 1) * slotSize]byte
	for range 200 {
		n := rng.IntN(simNodes)
		q := queue(memory[n][:])
		r := request{Version: [3]uint32{1, 2}, Op: uint8(1 + rng.IntN(3)), Exclusive: rng.IntN(2) == 0,
			Owner: rng.Uint64N(simOwners), Start: rng.Uint64N(simBytes)}
		r.End, r.Wait = r.Start+rng.Uint64N(simBytes-r.Start), r.Op == opLock && rng.IntN(2) == 0
		if i := slices.IndexFunc(open[n], func(o request) bool { return o.Owner == r.Owner }); i >= 0 {
			r = open[n][i]
			r.Op, r.Wait = opCancel, false
		}
		if r.Op == opUnlock && rng.IntN(2) == 0 {
			r.Flags, r.Start, r.End = flagClose, 0, simBytes-1
			m.set(n, r)
		} else {
			open[n] = append(open[n], r)
		}
		r.encode(q.free())
		for again := true; again; { // each time another daemon
			rec := records{store: reg, writer: fmt.Sprint(n), view: reg.state.View()}
			before := rec.view.Revision()
			try := func(r request) (request, error) { return rec.try(ctx, life{id.Node(n), 1}, r) }
			err := q.serve(newWaiters(q, userOf), try, func(b []byte) (err error) {
				if open[n], err = m.answered(n, open[n], decode(b)); err == nil && reg.fails() {
					return errCut
				}
				return err
			})
			if err != nil && !errors.Is(err, errCut) {
				return err
			}
			again = err != nil || reg.state.View().Revision() != before
		}
		for _, cmd := range reg.late {
			reg.state.Apply(0, cmd)
		}
		if slices.ContainsFunc(open[n], func(r request) bool { return !r.Wait || !m.blocked(n, r) }) ||
			len(q.open()) != len(open[n]) {
			return fmt.Errorf("node %d: %+v wait in the slots %v with %v", n, open[n], q.open(), m)
		}
	}
	return nil
}

func TestLocksSimulation(t *testing.T) {
	seeds(t, 20, func(seed uint64) error { return simulateLocks(t.Context(), seed) })
}

// Of two nodes that ask at once one gets the lock, and keeps it as long as it is a member.
func TestLockOfADeadNode(t *testing.T) {
	ctx, one := t.Context(), records{store: &shaky{state: registry.NewStore(), fails: never}, writer: "1"}
	testkit.Must(t, setSpace(ctx, &one, 1, 2))
	two := records{store: one.store, writer: "2", view: one.view}
	ask := func(r *records, n id.Node, inode uint64, want int32) {
		t.Helper()
		a, err := r.try(ctx, life{n, 1}, request{Op: opLock, Exclusive: true, Inode: inode})
		if err != nil || a.Result != want {
			t.Fatalf("node %d, inode %d: %d, %v, want %d", n, inode, a.Result, err, want)
		}
	}
	ask(&one, 1, 7, 0)
	ask(&one, 1, 8, 0)
	ask(&two, 2, 7, busy)
	testkit.Must(t, setSpace(ctx, &two, 2))
	ask(&two, 2, 7, 0)
	for _, want := range []bool{true, false} {
		if found, err := two.sweep(ctx); found != want || err != nil {
			t.Fatalf("sweep: %v, %v, want %v", found, err, want)
		}
	}
}

// TestRangeShares: a user who locks ranges until that fails leaves some for another user and for root.
func TestRangeShares(t *testing.T) {
	var all locks
	for _, uid := range []uint32{5001, 5002, 0} {
		before := len(all)
		for answer := (request{}); answer.Result != noRoom; {
			at := 4 * uint64(len(all))
			all, answer = all.apply(life{}, uid, request{Op: opLock, Owner: uint64(uid), Start: at, End: at + 2})
		}
		if got := len(all) - before; got < maxLocks/16 {
			t.Errorf("user %d got %d ranges", uid, got)
		}
		if _, a := all.apply(life{}, 5001, request{Op: opUnlock, Owner: 5001, Start: 1, End: 1}); a.Result != noRoom {
			t.Errorf("splitting a range beyond the share: %d", a.Result)
		}
	}
	if _, a := all.apply(life{}, 5001, request{Op: opUnlock, Owner: 5001, End: 2}); a.Result != 0 {
		t.Errorf("unlocking a range: %d", a.Result)
	}
}

func TestLimits(t *testing.T) {
	var all locks
	for i := range uint64(maxLocks) {
		all = append(all, lock{Start: 2 * i, End: 2 * i})
	}
	if _, a := all.apply(life{}, 0, request{Op: opLock, Owner: 1}); a.Result != noRoom {
		t.Errorf("one lock too many: %d", a.Result)
	}
	if after, _ := all.apply(life{}, 0, request{Op: opLock, Start: 1, End: 1}); len(after) != maxLocks-1 {
		t.Errorf("a lock that joins two leaves %d", len(after))
	}
	q, results := make(queue, 2*slotSize), []int32{}
	for range 2 {
		request{Version: [3]uint32{1}, Op: opLock, Wait: true}.encode(q.free())
		testkit.Must(t, q.serve(newWaiters(q, userOf), func(r request) (request, error) { return r.answer(busy), nil },
			func(b []byte) error { results = append(results, decode(b).Result); return nil }))
	}
	if !slices.Equal(results, []int32{noRoom}) || q.free() == nil {
		t.Errorf("one waiter too many: %v", results)
	}
}

// Whatever the kernel asks, asking it again changes nothing.
func FuzzRequest(f *testing.F) {
	seed := make([]byte, requestSize)
	request{Op: opLock, Start: 3, End: 5, Exclusive: true}.encode(seed)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		r := decode(slices.Concat(b, make([]byte, requestSize)))
		once, first := locks{{End: 9}, {Owner: 1, Start: 8, End: 20}}.apply(life{}, 0, r)
		if twice, second := once.apply(life{}, 0, r); !slices.Equal(once, twice) || first != second {
			t.Errorf("%+v: %v, then %v", r, once, twice)
		}
	})
}
