package dlm

import (
	"ssi/internal/proc"
	"ssi/internal/rate"
)

// waiters divides the slots of a queue among the users whose requests wait.
type waiters struct {
	userOf func(pid uint32) uint32
	users  map[int]uint32 // by slot
	shares rate.Shares
}

// newWaiters admits the requests that an earlier daemon has left in q, even beyond their users' shares.
func newWaiters(q queue, userOf func(pid uint32) uint32) *waiters {
	w := &waiters{userOf: userOf, users: map[int]uint32{}}
	for _, slot := range q.open() {
		w.users[slot] = userOf(decode(q.slot(slot)).PID)
		w.shares.Add(w.users[slot])
	}
	return w
}

// admit reports whether the request in a slot may wait, and charges it to its user once.
func (w *waiters) admit(slot int, pid uint32) bool {
	if _, admitted := w.users[slot]; admitted {
		return true
	}
	uid := w.userOf(pid)
	if !w.shares.Allows(uid, maxRequests) {
		return false
	}
	w.users[slot] = uid
	w.shares.Add(uid)
	return true
}

// prune returns the free slots to their users. It must run before a slot is reused.
func (w *waiters) prune(q queue) {
	for slot, uid := range w.users {
		if q.slot(slot)[0] == 0 {
			delete(w.users, slot)
			w.shares.Remove(uid)
		}
	}
}

// userOf returns the effective user of a process, or root if it is unknown. The kernel reports PIDs of the initial PID
// namespace, so a daemon in another one cannot tell users apart.
func userOf(pid uint32) uint32 {
	who, _ := proc.IdentityOf(int(pid))
	return who.EUID
}
