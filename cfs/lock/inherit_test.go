package lock_test

import (
	"errors"
	"testing"

	"ssi/cfs/lock"
)

// A lock that is inherited is free only when both have let go, and none is inherited that its process does not have.
func TestInherit(t *testing.T) {
	for _, flock := range []bool{false, true} {
		table := lock.New()
		old := lock.Lock{Node: 1, Owner: 1, Start: 10, End: 19, PID: 7, Type: lock.Write, Flock: flock}
		heir, other := old, old
		heir.Node, other.Node, other.PID = 2, 3, 8
		refused := func(what string, l lock.Lock, pid uint32) {
			if _, err := table.Inherit("f", l, pid); !errors.Is(err, lock.ErrConflict) {
				t.Errorf("flock %v, %s: %v", flock, what, err)
			}
		}
		refused("there is none", heir, 7)
		table.Force("f", old)
		refused("of another process", heir, 8)
		for what, change := range map[string]func(*lock.Lock){
			"of another type": func(l *lock.Lock) { l.Type = lock.Read },
			"of another kind": func(l *lock.Lock) { l.Flock = !flock },
			"of more bytes":   func(l *lock.Lock) { l.End, l.Flock = 20, false },
		} {
			l := heir
			change(&l)
			refused(what, l, 7)
		}
		if granted, _, err := table.Wait("f", other, 1); granted || err != nil {
			t.Fatalf("flock %v: the third has it: %v", flock, err)
		}
		if woken, err := table.Inherit("f", heir, 7); len(woken) > 0 || err != nil {
			t.Fatalf("flock %v: %v, %v", flock, woken, err)
		}
		if woken := table.Reclaim(1, nil); len(woken) > 0 {
			t.Errorf("flock %v: it is free when its first node has died", flock)
		}
		heir.Type = lock.Unlock
		if woken, _ := table.Set("f", heir); len(woken) != 1 {
			t.Errorf("flock %v: it is not free when both have let go", flock)
		}
	}
}
