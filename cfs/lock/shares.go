package lock

import (
	"cmp"

	"ssi/internal/id"
	"ssi/internal/rate"
)

// waiterCost is the number of locks reserved for a waiter. Its lock may split another of the same owner.
const waiterCost = 2

// holding identifies the locks of one owner on one file. They are all charged to the last user other than root who
// changed them. The user is not part of Lock, whose layout is fixed by the protocol and by the client's saved state.
type holding struct {
	file  string
	owner owner
}

// shares divides the limits of one node among its users.
type shares struct {
	locks, waiters rate.Shares
	users          map[holding]uint32 // omits root
}

func (t *Table) sharesOf(node id.Node) *shares {
	if t.shares[node] == nil {
		t.shares[node] = &shares{users: map[holding]uint32{}}
	}
	return t.shares[node]
}

// charge records that a user has changed the number of locks in h.
func (s *shares) charge(uid uint32, h holding, before, after int) {
	previous := s.users[h]
	uid = cmp.Or(uid, previous)
	s.locks.AddN(previous, -before)
	s.locks.AddN(uid, after)
	if after == 0 {
		delete(s.users, h)
	} else if uid != previous {
		s.users[h] = uid
	}
}

func (s *shares) allowsWaiter(uid uint32) bool {
	return s.waiters.Allows(uid, maxWaiters) && s.locks.AllowsN(uid, waiterCost, maxLocks)
}

func (s *shares) addWaiters(uid uint32, n int) {
	s.waiters.AddN(uid, n)
	s.locks.AddN(uid, n*waiterCost)
}
