package lock

import (
	"errors"
	"reflect"
	"strconv"
	"testing"

	"ssi/internal/rate"
	"ssi/internal/testkit"
)

func TestLockShares(t *testing.T) {
	c := checked{New(), t}
	testkit.CheckShareSize(t, 1<<16+waiterCost<<14, func(uid uint32) func() {
		file := strconv.Itoa(c.Count(1))
		if _, err := c.SetAs(uid, file, whole(1, Write)); err != nil {
			// Waiting is no way around the limit.
			c.set("busy", whole(2, Write), nil)
			if _, _, err := c.WaitAs(uid, "busy", whole(1, Write), 0); !errors.Is(err, ErrLimit) {
				t.Errorf("user %d waits for one lock too many: %v", uid, err)
			}
			return nil
		}
		return func() { c.Force(file, whole(1, Unlock)) } // the kernel releases files as root
	})
}

func TestWaiterShares(t *testing.T) {
	table := New()
	testkit.CheckShareSize(t, 1<<14, func(uid uint32) func() {
		l := whole(1, Write)
		l.Owner = uint64(len(table.waiters[1]))
		file := strconv.FormatUint(l.Owner, 10)
		table.Force(file, whole(2, Write))
		if _, _, err := table.WaitAs(uid, file, l, l.Owner); err != nil {
			return nil
		}
		return func() { table.Cancel(Waiter{1, l.Owner}) }
	})
}

func TestLocksStayCharged(t *testing.T) {
	const uid = 5001
	c := checked{New(), t}
	expect := func(when string, n int) {
		t.Helper()
		var want rate.Shares
		want.AddN(uid, n)
		if got := c.sharesOf(1).locks; !reflect.DeepEqual(got, want) {
			t.Fatalf("%s: %+v, want %+v", when, got, want)
		}
	}
	c.set("f", span(2, Write, 0, 9), nil)
	_, _, err := c.WaitAs(uid, "f", span(1, Write, 0, 9), 0)
	testkit.Must(t, err)
	expect("waiting", waiterCost)
	c.set("f", span(2, Unlock, 0, 9), nil, 1)
	expect("woken", 1)
	c.set("f", span(1, Unlock, 5, 5), nil)
	expect("split", 2)
	_, err = c.Inherit("f", Lock{Node: 1, Owner: 1, Type: Write}, 0)
	testkit.Must(t, err)
	expect("copied", 3)
	c.Reclaim(1, map[string][]Lock{"f": c.Locks("f")})
	expect("reclaimed", 3)
	c.set("f", span(1, Unlock, 0, 9), nil)
	c.set("f", Lock{Node: 1, Owner: 1}, nil)
	expect("unlocked", 0)
	if users := c.sharesOf(1).users; len(users) > 0 {
		t.Errorf("still charged: %v", users)
	}
}
