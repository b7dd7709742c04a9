package journal

import (
	"iter"

	"ssi/internal/sys"
)

// Replies is the persistent part of a duplicate request cache: an array of fixed-size slots, each with the ID and the
// result of one request. A restarted daemon uses it to answer a repeated request without executing it again.
//
// The caller maps the memory and defines the layout, which must not change between releases. The caller also chooses
// the slot to reuse, because only its protocol knows when a request can no longer be repeated.
type Replies struct {
	Mem            []byte // aligned to 8 bytes
	SlotSize       int    // a multiple of 8
	IDAt, ResultAt int    // offsets in a slot, multiples of 8
}

// Slot is one entry of Replies. Different slots may be used concurrently.
type Slot struct {
	replies *Replies
	offset  int
}

// Slot returns the slot with index i.
func (r *Replies) Slot(i int) Slot { return Slot{r, i * r.SlotSize} }

// All yields every slot, used or free, with its index.
func (r *Replies) All() iter.Seq2[int, Slot] {
	return func(yield func(int, Slot) bool) {
		for i := range len(r.Mem) / r.SlotSize {
			if !yield(i, r.Slot(i)) {
				return
			}
		}
	}
}

// Bytes returns the memory of the slot, for the caller's own fields.
func (s Slot) Bytes() []byte { return s.replies.Mem[s.offset:][:s.replies.SlotSize] }

// ID returns the ID of the slot's request, or 0 if the slot is free.
func (s Slot) ID() uint64 { return uint64(sys.LoadKept(s.Bytes()[s.replies.IDAt:])) }

// Claim assigns the slot to a request, with the result that the next daemon finds if this one dies before SetResult.
// The ID is stored last, so it never appears with the result of the slot's previous request.
func (s Slot) Claim(id uint64, provisional int64) {
	s.SetResult(provisional)
	sys.StoreKept(s.Bytes()[s.replies.IDAt:], int64(id))
}

// Result returns the recorded result.
func (s Slot) Result() int64 { return sys.LoadKept(s.Bytes()[s.replies.ResultAt:]) }

// SetResult records the result atomically. Data that belongs to the result must be written first.
func (s Slot) SetResult(result int64) { sys.StoreKept(s.Bytes()[s.replies.ResultAt:], result) }

// Free forgets the slot's request.
func (s Slot) Free() { sys.StoreKept(s.Bytes()[s.replies.IDAt:], 0) }
