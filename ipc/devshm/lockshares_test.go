package devshm

import (
	"errors"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/internal/testkit"
)

func TestLockShares(t *testing.T) {
	f := newLockFixture(t)
	held := &lockRequest{Node: 1, Start: 10, End: 20, Type: lock.Write, uid: 5001}
	testkit.Must(t, f.set(t.Context(), testFile, held, nil))
	for n := 0; ; n++ { // on other files, because each request costs as much as its file has locks
		if _, err := f.table.SetAs(5001, "file "+strconv.Itoa(n), lock.Lock{Node: 1, Type: lock.Read}); err != nil {
			break
		}
	}
	for uid, want := range map[uint32]error{5001: unix.ENOLCK, 5002: nil, 0: nil} {
		r := &lockRequest{Node: 1, Owner: uint64(uid), Type: lock.Read, uid: uid}
		if uid != 5001 {
			r.Start, r.End = 1, 1
		}
		if err := f.set(t.Context(), testFile, r, nil); !errors.Is(err, want) {
			t.Errorf("user %d: %v, want %v", uid, err, want)
		}
	}
	if err := setNative(f.service, lock.Lock{Type: lock.Write}); err != nil {
		t.Errorf("the refused lock blocks a service: %v", err)
	}
	held.Start, held.End, held.Type = 15, 15, lock.Read // would split the lock
	if err := f.set(t.Context(), testFile, held, nil); !errors.Is(err, unix.ENOLCK) || setNative(f.service, held.Lock) == nil {
		t.Errorf("a downgrade returned %v, or a service can read what is still locked for writing", err)
	}
}

func TestLockWaiterShares(t *testing.T) {
	f := newLockFixture(t)
	testkit.CheckShares(t, func(uid uint32) func() {
		if !f.mayWait(testFile, uid) {
			return nil
		}
		f.waiters[testFile] = append(f.waiters[testFile], &lockRequest{uid: uid})
		return func() { clear(f.waiters) }
	})
}
