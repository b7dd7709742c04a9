package dlm

import (
	"encoding/binary"
	"slices"

	"ssi/internal/rate"
)

// maxLocks is how many ranges of a file may be locked: they fit into a value of the registry.
const maxLocks = 1024

// request is struct dlm_plock_info of include/uapi/linux/dlm_plock.h; with Result it is the answer.
type request struct {
	Version         [3]uint32
	Op              uint8
	Exclusive, Wait bool
	Flags           uint8
	PID             uint32
	Node, Result    int32
	Space           uint32
	Inode           uint64
	Start, End      uint64 // the first and the last byte, below 1<<63
	Owner           uint64
}

const (
	requestSize = 64

	opLock, opUnlock, opGet, opCancel = 1, 2, 3, 4

	flagClose = 1 // the file was closed: nobody waits for an answer

	// Results other than 0.
	conflicts = 1   // of opGet
	notFound  = -2  // ENOENT
	busy      = -11 // EAGAIN
	invalid   = -22 // EINVAL
	noRoom    = -37 // ENOLCK
)

// decode reads the first requestSize bytes, which must be there.
func decode(b []byte) (r request) {
	_, _ = binary.Decode(b[:requestSize], binary.NativeEndian, &r) // all bytes are a request
	return r
}

func (r request) encode(b []byte) { _, _ = binary.Encode(b[:requestSize], binary.NativeEndian, r) }

func (r request) answer(result int32) request {
	r.Result = result
	return r
}

// lock is a range of a file that somebody holds.
type lock struct {
	life
	Owner     uint64 `json:"owner"`
	PID       uint32 `json:"pid"`
	Start     uint64 `json:"start"`
	End       uint64 `json:"end"`
	Exclusive bool   `json:"exclusive,omitempty"`
	UID       uint32 `json:"uid,omitempty"` // the user who is charged for it
}

// locks are those of a file.
type locks []lock

// of leaves out those of who is no member.
func (all locks) of(s space) locks {
	return slices.DeleteFunc(slices.Clone(all), func(l lock) bool { return s.index(l.life) < 0 })
}

// allows reports whether a user's share has room for n more ranges.
func (all locks) allows(uid uint32, n int) bool {
	var shares rate.Shares
	for _, l := range all {
		shares.Add(l.UID)
	}
	return shares.AllowsN(uid, n, maxLocks)
}

// apply carries out a request of a user on a node as fcntl(2) says. Done again, it has the same result.
func (all locks) apply(by life, uid uint32, r request) (after locks, answer request) {
	if r.Op < opLock || r.Op > opGet || r.Start > r.End || r.End >= 1<<63 {
		return all, r.answer(invalid)
	}
	own := func(l lock) bool { return l.life == by && l.Owner == r.Owner }
	apart := func(l lock) bool { return l.End < r.Start || r.End < l.Start }
	i := slices.IndexFunc(all, func(l lock) bool { return !own(l) && !apart(l) && (l.Exclusive || r.Exclusive) })
	switch {
	case r.Op == opGet && i >= 0:
		l := all[i]
		r.Node, r.PID, r.Start, r.End, r.Exclusive = int32(l.Node), l.PID, l.Start, l.End, l.Exclusive
		return all, r.answer(conflicts)
	case r.Op == opGet:
		return all, r.answer(0)
	case r.Op == opLock && i >= 0:
		return all, r.answer(busy)
	}
	taken := lock{by, r.Owner, r.PID, r.Start, r.End, r.Exclusive, uid}
	for _, l := range all {
		switch {
		case own(l) && r.Op == opLock && l.Exclusive == r.Exclusive && l.Start <= r.End+1 && r.Start <= l.End+1:
			taken.Start, taken.End = min(taken.Start, l.Start), max(taken.End, l.End)
		case !own(l) || apart(l):
			after = append(after, l)
		default:
			if l.Start < r.Start {
				after = append(after, lock{by, l.Owner, l.PID, l.Start, r.Start - 1, l.Exclusive, l.UID})
			}
			if l.End > r.End {
				after = append(after, lock{by, l.Owner, l.PID, r.End + 1, l.End, l.Exclusive, l.UID})
			}
		}
	}
	if r.Op == opLock {
		after = append(after, taken)
	}
	if !all.allows(uid, len(after)-len(all)) {
		return all, r.answer(noRoom)
	}
	return after, r.answer(0)
}
