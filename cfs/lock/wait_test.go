package lock

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"ssi/internal/id"
)

func span(node id.Node, kind Type, start, end uint64) Lock {
	return Lock{Node: node, Type: kind, Start: start, End: end}
}

func whole(node id.Node, kind Type) Lock { return Lock{Node: node, Type: kind, Flock: true} }

// checked is a table whose calls say what they expect. A node waits under the tag 0.
type checked struct {
	*Table
	t *testing.T
}

func (c checked) set(file string, l Lock, want error, woken ...id.Node) {
	c.t.Helper()
	got, err := c.Set(file, l)
	if !errors.Is(err, want) {
		c.t.Fatalf("set %+v: %v, want %v", l, err, want)
	}
	c.woken(got, woken...)
}

func (c checked) woken(got []Waiter, want ...id.Node) {
	c.t.Helper()
	if !slices.EqualFunc(got, want, func(w Waiter, n id.Node) bool { return w == Waiter{Node: n} }) {
		c.t.Fatalf("woken are %v, want the nodes %v", got, want)
	}
}

func (c checked) wait(file string, l Lock, want error, woken ...id.Node) {
	c.t.Helper()
	granted, got, err := c.Wait(file, l, 0)
	if granted || !errors.Is(err, want) {
		c.t.Fatalf("wait for %+v: granted %v, %v, want %v", l, granted, err, want)
	}
	c.woken(got, woken...)
}

func TestWaitersAreWokenInOrder(t *testing.T) {
	c := checked{New(), t}
	c.set("f", span(1, Write, 0, 9), nil)
	c.wait("f", span(2, Write, 0, 0), nil)
	c.wait("f", span(3, Write, 0, 0), nil)
	c.wait("f", span(4, Read, 5, 5), nil)
	c.wait("f", span(5, Read, 5, 5), nil)
	c.wait("f", span(6, Read, 5, 5), nil)
	if !c.Cancel(Waiter{Node: 5}) || c.Cancel(Waiter{Node: 5}) {
		t.Fatal("a wait is cancelled once")
	}
	c.set("f", span(1, Read, 0, 9), nil, 4, 6)
	c.set("f", span(1, Unlock, 0, 9), nil, 2)
	c.CancelAll(3)
	c.CancelAll(2)
	c.set("f", span(3, Read, 0, 0), ErrConflict)
	c.set("f", span(2, Unlock, 0, math.MaxUint64), nil)
}

func TestAWokenConversionWakesAnOlderWaiter(t *testing.T) {
	c := checked{New(), t}
	c.set("f", span(1, Write, 0, 0), nil)
	c.set("f", span(2, Write, 1, 1), nil)
	c.wait("f", span(3, Read, 1, 1), nil)
	c.wait("f", span(2, Read, 0, 1), nil)
	c.set("f", span(1, Unlock, 0, 0), nil, 2, 3)
}

func TestFlockConversionDropsTheOldLock(t *testing.T) {
	c := checked{New(), t}
	c.set("f", whole(1, Read), nil)
	c.set("f", whole(2, Read), nil)
	c.wait("f", whole(1, Write), nil)
	c.set("f", whole(2, Write), nil) // as in Linux, it comes before the waiter
	c.set("f", whole(2, Unlock), nil, 1)

	// Only a forced lock can be in the way of a conversion and not of a waiter.
	c.set("g", whole(1, Write), nil)
	c.Force("g", whole(2, Read))
	c.wait("g", whole(3, Read), nil)
	c.set("g", whole(1, Write), ErrConflict, 3)
}

func TestDeadlock(t *testing.T) {
	for _, n := range []id.Node{2, 3, 50} {
		c := checked{New(), t}
		file := func(node id.Node) string { return strconv.Itoa(int(node % n)) }
		for node := id.Node(1); node <= n; node++ {
			c.set(file(node), span(node, Write, 0, 0), nil)
			c.set(file(node), whole(node, Write), nil)
		}
		for node := id.Node(1); node < n; node++ {
			c.wait(file(node+1), span(node, Read, 0, 0), nil)
		}
		c.wait(file(1), span(n, Read, 0, 0), ErrDeadlock)
		c.wait(file(1), Lock{Node: n, Owner: 1, Type: Read}, nil) // another process of that node
		c.Cancel(Waiter{Node: 1})
		c.wait(file(1), span(n, Read, 0, 0), nil)
		for node := id.Node(1); node <= n; node++ {
			c.wait(file(node+1), whole(node, Write), nil) // flock knows no deadlock
		}
	}
}

func TestDeadlockOfUpgrades(t *testing.T) {
	c := checked{New(), t}
	for node := id.Node(1); node <= 3; node++ {
		c.set("f", span(node, Read, 0, 9), nil)
	}
	c.wait("f", span(2, Write, 0, 9), nil)
	c.wait("f", span(3, Write, 0, 9), ErrDeadlock) // though the first lock in its way is of one who does not wait
	c.set("f", span(3, Unlock, 0, 9), nil)
	c.set("f", span(1, Unlock, 0, 9), nil, 2)
}

func TestReclaim(t *testing.T) {
	c := checked{New(), t}
	c.set("kept", span(1, Write, 0, 9), nil)
	c.set("lost", whole(1, Write), nil)
	c.set("other", span(4, Write, 0, 9), nil)
	c.wait("kept", span(2, Write, 0, 0), nil)
	c.wait("lost", whole(3, Read), nil)
	c.wait("other", span(1, Write, 0, 0), nil)
	c.woken(c.Reclaim(1, map[string][]Lock{"kept": {span(4, Write, 0, 4)}}), 3)
	if got := c.Locks("kept"); !slices.Equal(got, []Lock{span(1, Write, 0, 4)}) || c.Count(1) != 1 {
		t.Fatalf("node 1 has %d locks: %v", c.Count(1), got)
	}
	c.set("other", span(4, Unlock, 0, 9), nil)
	c.woken(c.Reclaim(1, nil), 2)
}

func TestOddRanges(t *testing.T) {
	c := checked{New(), t}
	c.set("f", span(1, Write, 0, math.MaxUint64), nil)
	c.set("f", span(2, Write, 5, 4), nil)
	c.set("f", span(1, Read, math.MaxUint64, math.MaxUint64), nil)
	c.set("f", span(1, Read, 0, 0), nil)
	want := []Lock{span(1, Read, 0, 0), span(1, Write, 1, math.MaxUint64-1), span(1, Read, math.MaxUint64, math.MaxUint64)}
	if got := c.Locks("f"); !slices.Equal(got, want) {
		t.Fatalf("locks %v, want %v", got, want)
	}
}

func TestLimits(t *testing.T) {
	c := checked{New(), t}
	for i := range maxLocks {
		if _, err := c.Set(strconv.Itoa(i), span(1, Write, 0, 9)); err != nil {
			t.Fatal(err)
		}
	}
	c.set("more", whole(1, Write), ErrLimit)
	c.wait("more", span(1, Write, 0, 9), ErrLimit)
	c.set("0", span(1, Unlock, 5, 5), ErrLimit)
	c.set("0", span(1, Read, 0, 20), nil)
	c.set("more", whole(2, Write), nil)
	for i := range maxWaiters {
		if granted, _, err := c.Wait(strconv.Itoa(i), span(2, Write, 0, 0), uint64(i+1)); granted || err != nil {
			t.Fatal(granted, err)
		}
	}
	c.wait("0", span(2, Write, 0, 0), ErrLimit)
	c.wait("0", span(3, Write, 0, 0), nil)
}

// Whatever happens, no two locks conflict, a wait ends once, nobody waits for nothing, and nothing is left.
func TestRandomWaits(t *testing.T) {
	for seed := range uint64(30) {
		r, table, waiting := rand.New(rand.NewPCG(seed, 0)), New(), map[Waiter]request{}
		for tag := range uint64(500) {
			l := span(id.Node(1+r.IntN(4)), Type(r.IntN(3)), r.Uint64N(6), 0)
			l.End, l.Flock = l.Start+r.Uint64N(3), r.IntN(3) == 0
			file := strconv.Itoa(r.IntN(2))
			var woken []Waiter
			switch n := r.IntN(20); {
			case n == 0:
				woken = table.Reclaim(l.Node, nil)
				for w := range waiting {
					if w.Node == l.Node {
						delete(waiting, w)
					}
				}
			case n < 10:
				woken, _ = table.Set(file, l)
			default:
				granted, more, err := table.Wait(file, l, tag)
				if woken = more; !granted && err == nil {
					waiting[Waiter{l.Node, tag}] = request{file, l, tag, 0}
				}
			}
			for _, w := range woken {
				if _, ok := waiting[w]; !ok || table.Cancel(w) {
					t.Fatalf("seed %d, step %d: %v is woken, and did not wait or still does", seed, tag, w)
				}
				delete(waiting, w)
			}
			for _, w := range waiting {
				if _, blocked := table.Test(w.file, w.lock); !blocked {
					t.Fatalf("seed %d, step %d: %+v waits for nothing", seed, tag, w)
				}
			}
			for _, l := range table.Locks(file) {
				if other, ok := table.Test(file, l); ok {
					t.Fatalf("seed %d, step %d: both %+v and %+v", seed, tag, l, other)
				}
			}
		}
		for node := range id.Node(5) {
			table.Reclaim(node, nil)
		}
		if len(table.locks)+len(table.queues)+len(table.blocked)+len(table.counts) > 0 {
			t.Fatalf("seed %d: something is left: %+v", seed, table)
		}
	}
}
