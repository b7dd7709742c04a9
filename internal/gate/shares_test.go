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
