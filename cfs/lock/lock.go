// Package lock manages fcntl(2) record locks and flock(2) locks for the processes of all nodes. The two kinds are
// independent. The semantics follow Linux (fs/locks.c): an owner's ranges split and merge, a new lock does not queue
// behind waiters, and a flock conversion drops the old lock first.
//
// The package is deterministic and has no clock, mutex or goroutine. The caller serialises calls.
//
// A node may have maxLocks locks and maxWaiters waiters, of which each user has a share (shares.go). The cost of a
// call grows with the number of locks and waiters on its file. Deadlock detection examines at most 1,024 owners. Only
// Force, Reclaim and Inherit may leave two conflicting locks.
package lock

import (
	"cmp"
	"errors"
	"iter"
	"maps"
	"slices"

	"ssi/internal/id"
)

// Why a lock was not set.
var (
	ErrConflict = errors.New("a conflicting lock is held")
	ErrDeadlock = errors.New("waiting for the lock would deadlock")
	ErrLimit    = errors.New("the user or the node has too many locks")
)

const (
	maxLocks   = 144 << 10 // of a node
	maxWaiters = 24 << 10  // of a node
	maxSearch  = 1 << 10   // owners
)

// Type is what a lock is for.
type Type uint8

// The types.
const (
	Unlock Type = iota
	Read
	Write
)

// Lock is a lock, or a request for one. Node, Owner and Flock together say whose it is.
type Lock struct {
	Node       id.Node
	Owner      uint64
	Start, End uint64 // inclusive; a range that ends before its start locks nothing; they mean nothing with Flock
	PID        uint32
	Type       Type
	Flock      bool
}

type owner struct {
	node  id.Node
	owner uint64
	flock bool
}

func (l Lock) whose() owner { return owner{l.Node, l.Owner, l.Flock} }

// blocks reports whether l is in the way of a request.
func (l Lock) blocks(r Lock) bool {
	return l.Flock == r.Flock && l.whose() != r.whose() && r.Type != Unlock && (l.Type != Read || r.Type != Read) &&
		(l.Flock || max(l.Start, r.Start) <= min(l.End, r.End))
}

// Covers reports whether l is of another owner, and has all that a request asks for.
func (l Lock) Covers(r Lock) bool {
	return l.Flock == r.Flock && l.whose() != r.whose() && l.Type == r.Type &&
		(l.Flock || l.Start <= r.Start && r.End <= l.End)
}

// Table is the locks of one file system.
type Table struct {
	locks   map[string][]Lock // those of an owner stand together, by their starts
	counts  map[id.Node]int
	queues  map[string][]*request // oldest first
	waiters map[id.Node]map[uint64]*request
	blocked map[owner][]*request
	shares  map[id.Node]*shares
}

// New returns a table without locks.
func New() *Table {
	return &Table{
		locks:   map[string][]Lock{},
		counts:  map[id.Node]int{},
		queues:  map[string][]*request{},
		waiters: map[id.Node]map[uint64]*request{},
		blocked: map[owner][]*request{},
		shares:  map[id.Node]*shares{},
	}
}

// Test returns a lock that is in the way of l, if there is one.
func (t *Table) Test(file string, l Lock) (Lock, bool) {
	for _, other := range t.locks[file] {
		if other.blocks(l) {
			return other, true
		}
	}
	return Lock{}, false
}

// Set sets, converts or removes a lock, or fails with ErrConflict or ErrLimit. The woken have their locks now. There
// may be some beside an error: a conversion by flock that fails has dropped the old lock.
func (t *Table) Set(file string, l Lock) (woken []Waiter, err error) { return t.SetAs(0, file, l) }

// SetAs is Set within the share of a user.
func (t *Table) SetAs(uid uint32, file string, l Lock) (woken []Waiter, err error) {
	if _, conflict := t.Test(file, l); conflict {
		if !l.Flock {
			return nil, ErrConflict
		}
		l.Type = Unlock
		t.Force(file, l)
		return t.wake(nil, file), ErrConflict
	}
	return t.grant(uid, uid, file, l)
}

// Inherit sets a lock beside one with a PID that covers it, for a process that moves. Both owners have it then, and
// others get it when both have let go. It fails with ErrConflict if that one is gone, or with ErrLimit.
func (t *Table) Inherit(file string, l Lock, pid uint32) (woken []Waiter, err error) {
	return t.InheritAs(0, file, l, pid)
}

// InheritAs is Inherit within the share of a user. A copy that root makes is charged to the user of the original.
func (t *Table) InheritAs(uid uint32, file string, l Lock, pid uint32) (woken []Waiter, err error) {
	for _, held := range t.locks[file] {
		if held.PID == pid && held.Covers(l) {
			return t.grant(uid, cmp.Or(uid, t.sharesOf(held.Node).users[holding{file, held.whose()}]), file, l)
		}
	}
	return nil, ErrConflict
}

// grant sets a lock within the share of uid, and charges it to payer.
func (t *Table) grant(uid, payer uint32, file string, l Lock) (woken []Waiter, err error) {
	from, to, now := t.plan(file, l)
	if !t.sharesOf(l.Node).locks.AllowsN(uid, len(now)-(to-from), maxLocks) {
		return nil, ErrLimit
	}
	t.replace(payer, holding{file, l.whose()}, from, to, now)
	return t.wake(nil, file), nil
}

// Fits reports whether a user's share has room for the locks that setting l would add.
func (t *Table) Fits(uid uint32, file string, l Lock) bool {
	from, to, now := t.plan(file, l)
	return t.sharesOf(l.Node).locks.AllowsN(uid, len(now)-(to-from), maxLocks)
}

// Force sets or removes a lock whatever is in the way, beyond the limit too, and wakes nobody.
func (t *Table) Force(file string, l Lock) { t.force(0, file, l) }

func (t *Table) force(uid uint32, file string, l Lock) {
	from, to, now := t.plan(file, l)
	t.replace(uid, holding{file, l.whose()}, from, to, now)
}

// Locks is a copy of the locks of a file.
func (t *Table) Locks(file string) []Lock { return slices.Clone(t.locks[file]) }

// Files returns the files that have locks.
func (t *Table) Files() iter.Seq[string] { return maps.Keys(t.locks) }

// Count is how many locks a node has.
func (t *Table) Count(node id.Node) int { return t.counts[node] }

// plan finds where the locks of l's owner stand among those of the file, and what they are once l is set.
func (t *Table) plan(file string, l Lock) (from, to int, now []Lock) {
	all := t.locks[file]
	for from < len(all) && all[from].whose() != l.whose() {
		from++
	}
	for to = from; to < len(all) && all[to].whose() == l.whose(); {
		to++
	}
	switch {
	case !l.Flock:
		now = overlay(all[from:to], l)
	case l.Type != Unlock:
		now = []Lock{l}
	}
	return from, to, now
}

// overlay is the record locks of one owner after l.
func overlay(old []Lock, l Lock) []Lock {
	if l.End < l.Start {
		return slices.Clone(old)
	}
	now := make([]Lock, 0, len(old)+2)
	add := func(next Lock) {
		if n := len(now) - 1; n >= 0 && now[n].Type == next.Type && now[n].End+1 == next.Start {
			now[n].End = next.End
		} else if next.Type != Unlock {
			now = append(now, next)
		}
	}
	for _, before := range old {
		if before.Start < l.Start {
			before.End = min(before.End, l.Start-1)
			add(before)
		}
	}
	add(l)
	for _, after := range old {
		if after.End > l.End {
			after.Start = max(after.Start, l.End+1)
			add(after)
		}
	}
	return now
}

func (t *Table) replace(uid uint32, h holding, from, to int, now []Lock) {
	t.counts[h.owner.node] += len(now) - (to - from)
	t.sharesOf(h.owner.node).charge(uid, h, to-from, len(now))
	store(t.locks, h.file, slices.Replace(t.locks[h.file], from, to, now...))
}

// store keeps no empty list.
func store[K comparable, V any](m map[K][]V, key K, list []V) {
	if len(list) == 0 {
		delete(m, key)
	} else {
		m[key] = list
	}
}
