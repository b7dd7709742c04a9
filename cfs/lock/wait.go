package lock

import (
	"errors"
	"maps"
	"slices"

	"ssi/internal/id"
)

// Waiter names a request that waits.
type Waiter struct {
	Node id.Node
	Tag  uint64
}

type request struct {
	file string
	lock Lock
	tag  uint64
	uid  uint32
}

// Wait is Set, but a request that meets a conflict is queued, and is among the woken of a later call. It fails with
// ErrDeadlock or ErrLimit. It replaces a waiter of the same node and tag.
func (t *Table) Wait(file string, l Lock, tag uint64) (granted bool, woken []Waiter, err error) {
	return t.WaitAs(0, file, l, tag)
}

// WaitAs is Wait within the share of a user.
func (t *Table) WaitAs(uid uint32, file string, l Lock, tag uint64) (granted bool, woken []Waiter, err error) {
	t.Cancel(Waiter{l.Node, tag})
	for {
		more, err := t.SetAs(uid, file, l)
		woken = append(woken, more...)
		if !errors.Is(err, ErrConflict) {
			return err == nil, woken, err
		}
		if len(more) == 0 { // else one of the woken may have converted the lock that was in the way
			break
		}
	}
	if !t.sharesOf(l.Node).allowsWaiter(uid) {
		return false, woken, ErrLimit
	}
	r := &request{file, l, tag, uid}
	if !l.Flock && t.deadlock(r) {
		return false, woken, ErrDeadlock
	}
	if t.waiters[l.Node] == nil {
		t.waiters[l.Node] = map[uint64]*request{}
	}
	t.waiters[l.Node][tag] = r
	t.sharesOf(l.Node).addWaiters(uid, 1)
	t.queues[file] = append(t.queues[file], r)
	t.blocked[l.whose()] = append(t.blocked[l.whose()], r)
	return false, woken, nil
}

// Cancel ends a wait, and reports whether it still waited.
func (t *Table) Cancel(w Waiter) bool {
	r := t.waiters[w.Node][w.Tag]
	if r == nil {
		return false
	}
	is := func(other *request) bool { return other == r }
	delete(t.waiters[w.Node], w.Tag)
	t.sharesOf(w.Node).addWaiters(r.uid, -1)
	store(t.queues, r.file, slices.DeleteFunc(t.queues[r.file], is))
	store(t.blocked, r.lock.whose(), slices.DeleteFunc(t.blocked[r.lock.whose()], is))
	return true
}

// CancelAll ends the waits of a node. Its locks stay.
func (t *Table) CancelAll(node id.Node) {
	for tag := range t.waiters[node] {
		t.Cancel(Waiter{node, tag})
	}
}

// CancelFile ends the waits for a file, and returns the waiters.
func (t *Table) CancelFile(file string) (cancelled []Waiter) {
	for _, r := range slices.Clone(t.queues[file]) {
		w := Waiter{r.lock.Node, r.tag}
		t.Cancel(w)
		cancelled = append(cancelled, w)
	}
	return cancelled
}

// Reclaim replaces all locks of a node, by force, ends its waits, and only then wakes others. A dead node has none.
// Locks that the table already has keep their users; the others count as root's.
func (t *Table) Reclaim(node id.Node, locks map[string][]Lock) []Waiter {
	t.CancelAll(node)
	for file, all := range t.locks {
		store(t.locks, file, slices.DeleteFunc(all, func(l Lock) bool { return l.Node == node }))
	}
	users := t.sharesOf(node).users
	delete(t.shares, node)
	delete(t.counts, node)
	for file, all := range locks {
		for _, l := range all {
			l.Node = node
			t.force(users[holding{file, l.whose()}], file, l)
		}
	}
	var woken []Waiter
	for _, file := range slices.Sorted(maps.Keys(t.queues)) {
		woken = t.wake(woken, file)
	}
	return woken
}

// wake gives their locks to the waiters of a file that nothing blocks any more, oldest first. Room for these locks
// was reserved when they began to wait.
func (t *Table) wake(woken []Waiter, file string) []Waiter {
	for again := true; again; {
		again = false
		for _, r := range slices.Clone(t.queues[file]) {
			if _, conflict := t.Test(file, r.lock); !conflict {
				w := Waiter{r.lock.Node, r.tag}
				t.Cancel(w)
				t.force(r.uid, file, r.lock)
				woken = append(woken, w)
				again = again || r.lock.Type == Read // it may have replaced a write lock that an older one waits for
			}
		}
	}
	return woken
}

// deadlock reports whether the owners in the way of a request wait, by way of others, for its own owner.
func (t *Table) deadlock(first *request) bool {
	seen := map[owner]bool{}
	for todo := []*request{first}; len(todo) > 0; todo = todo[1:] {
		for _, l := range t.locks[todo[0].file] {
			if !l.blocks(todo[0].lock) {
				continue
			}
			o := l.whose()
			if o == first.lock.whose() {
				return true
			}
			if waits := t.blocked[o]; len(waits) > 0 && !seen[o] && len(seen) < maxSearch {
				seen[o] = true
				todo = append(todo, waits...)
			}
		}
	}
	return false
}
