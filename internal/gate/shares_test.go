package gate

import (
	"testing"

	"ssi/internal/testkit"
)

func TestCallShares(t *testing.T) {
	g := &Gate{limits: limits{user: userCalls}}
	testkit.CheckShareSize(t, 256, func(uid uint32) func() {
		if g.users.Taken() == slots-maxLooks || !g.enter(uid, false) {
			return nil
		}
		return func() { g.users.Give(uid) }
	})
}

func TestCallsOfManyUsers(t *testing.T) {
	g := &Gate{limits: limits{user: userCalls}}
	fill := func(uid uint32) (n int) {
		for g.users.Taken() < slots-maxLooks && g.enter(uid, false) {
			n++
		}
		return n
	}
	for uid := uint32(1); uid <= 100; uid++ {
		if fill(uid) == 0 && uid <= 10 {
			t.Errorf("user %d got no slot", uid)
		}
	}
	if fill(0) == 0 {
		t.Error("root got no slot")
	}
}
