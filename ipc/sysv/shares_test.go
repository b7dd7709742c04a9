package sysv

import (
	"testing"

	"ssi/internal/testkit"
)

func TestDeputyShares(t *testing.T) {
	var all deputies
	testkit.CheckShares(t, func(uid uint32) func() {
		if err := all.reserve(uid); err != nil {
			return nil
		}
		return func() { all.refund(uid) }
	})
}

func TestGuestShares(t *testing.T) {
	var all guests
	testkit.CheckShares(t, func(uid uint32) func() {
		if !all.charge(uid) {
			return nil
		}
		return func() { all.users.Remove(uid) }
	})
}

func TestLedgerShares(t *testing.T) {
	l, seq := newLedger(t, t.TempDir()), uint64(0)
	testkit.CheckShares(t, func(uid uint32) func() {
		seq++
		key := callKey{2, seq}
		_, end, err := l.begin(t.Context(), t.Context(), key, &Request{Attempt: 1, Uid: uid})
		if err != nil {
			return nil
		}
		return func() {
			end(nil)
			l.forget(key)
		}
	})
}
