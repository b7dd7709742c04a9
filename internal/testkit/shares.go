package testkit

import (
	"context"
	"testing"
)

// CheckShares lets two users and then root take all that they can of a resource. Each must get some, and the same
// again after everything was released. take returns nil if it is refused. The result is what the first user got.
func CheckShares(t *testing.T, take func(uid uint32) (release func())) int {
	t.Helper()
	var got [2][3]int
	for round := range got {
		var held []func()
		for i, uid := range []uint32{5001, 5002, 0} {
			for release := take(uid); release != nil; release = take(uid) {
				held = append(held, release)
				got[round][i]++
			}
		}
		for _, release := range held {
			release()
		}
	}
	if n := got[0]; min(n[0], n[1], n[2]) == 0 || got[1] != n {
		t.Errorf("two users and root got %v, and after releasing everything %v", got[0], got[1])
	}
	return got[0][0]
}

// CheckShareSize is CheckShares, and also requires that the first user gets at least least units.
func CheckShareSize(t *testing.T, least int, take func(uid uint32) (release func())) {
	t.Helper()
	if got := CheckShares(t, take); got < least {
		t.Errorf("a single user got %d, want at least %d", got, least)
	}
}

// Canceled returns a context that has ended, so that a call fails where it would wait for its share.
func Canceled() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}
