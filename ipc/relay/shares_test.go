package relay

import (
	"testing"

	"ssi/internal/testkit"
)

func TestLinkShares(t *testing.T) {
	r, number := &Relay{ctx: t.Context(), links: map[uint64]*Link{}}, uint64(0)
	testkit.CheckShares(t, func(uid uint32) func() {
		number++
		l := &Link{number: number}
		if l.call.Who.EUID = uid; r.admit(l) != nil {
			return nil
		}
		return func() { l.release(); r.forget(l) }
	})
}
