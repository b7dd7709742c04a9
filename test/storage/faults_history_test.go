package storage_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
)

// A faultEvent is a report of a worker of TestFaults. The worker waits until its report is recorded, so the order of
// events is consistent with real time. An operation consists of these kinds, of which only the first is mandatory:
//
//	begin     the worker is about to use Object
//	locked    it has the exclusive lock
//	read      it saw write Last, the Count-th of the object
//	write     it is about to write, with the lock still held
//	appended  its record is synced
//	records   it saw Records from position Count to the end of the file; 0 is a record of zeros
//	ack       the operation succeeded, and its write is durable
//
// A write that is not acknowledged may or may not take effect.
type faultEvent struct {
	Kind, Worker, Object, Text string
	Last, Count                int
	Records                    []int
}

// A faultOp is one operation. Its times are indexes into the sequence of events of its object.
type faultOp struct {
	id, began     int
	floor         *faultOp // the latest acknowledged write when the operation began
	parent        *faultOp // the write that it read
	count         int      // the length of the chain of parents
	locked, wrote int      // the lock was held between these times
	appends       int      // the number of acknowledged appends that it must see
}

// follows reports whether op is other or was derived from it.
func (op *faultOp) follows(other *faultOp) bool {
	for op.count > other.count {
		op = op.parent
	}
	return op == other
}

// An objectHistory checks the operations on one file or database.
type objectHistory struct {
	now       int
	writes    map[int]*faultOp // all that were attempted, by ID; 0 is the initial value
	head      *faultOp         // the latest acknowledged write
	appended  []int            // the IDs of acknowledged appends
	positions map[int]int      // where each record was last seen
	holes     map[int]int      // when zeros were first seen at a position
}

func newObjectHistory() *objectHistory {
	initial := &faultOp{}
	return &objectHistory{writes: map[int]*faultOp{0: initial}, head: initial, positions: map[int]int{}, holes: map[int]int{}}
}

// apply records an event of op. It returns an error if one Linux machine could not have produced the event.
func (h *objectHistory) apply(op *faultOp, e faultEvent) error {
	h.now++
	switch e.Kind {
	case "begin":
		op.began, op.floor, op.appends = h.now, h.head, len(h.appended)
	case "locked":
		op.locked = h.now
	case "read":
		return h.read(op, e.Last, e.Count)
	case "write":
		op.wrote, h.writes[op.id] = h.now, op
	case "appended":
		h.appended = append(h.appended, op.id)
		op.appends = len(h.appended)
	case "records":
		return h.records(op, e.Count, e.Records)
	case "ack":
		if op.wrote > 0 && op.parent != nil {
			return h.commit(op)
		}
	default:
		return fmt.Errorf("unknown event %q", e.Kind)
	}
	return nil
}

func (h *objectHistory) read(op *faultOp, last, count int) error {
	seen := h.writes[last]
	if seen == nil || seen.count != count {
		return fmt.Errorf("corrupt: read write %d with count %d, which was never written", last, count)
	}
	op.parent, op.count = seen, count+1
	if seen.follows(op.floor) {
		return nil
	}
	kind := "lost"
	if op.floor.follows(seen) {
		kind = "stale"
	}
	return fmt.Errorf("%s: read write %d (count %d) after write %d (count %d) was acknowledged",
		kind, last, count, op.floor.id, op.floor.count)
}

func (h *objectHistory) commit(op *faultOp) error {
	other := h.head
	if op.count > other.count {
		h.head = op
	}
	switch {
	case op.locked > 0 && op.locked < other.wrote && other.locked < op.wrote:
		return fmt.Errorf("locked twice: writes %d and %d held the lock at once, and both succeeded", other.id, op.id)
	case op.follows(other), other.follows(op):
		return nil
	}
	return fmt.Errorf("lost: writes %d (count %d) and %d (count %d) both succeeded, but neither includes the other",
		other.id, other.count, op.id, op.count)
}

// records checks a read of the append file. After a power cut ext4 can have the size of an unsynced append without its
// data. So zeros are permitted in place of an unacknowledged record, but only if they stay.
func (h *objectHistory) records(op *faultOp, first int, ids []int) error {
	seen := map[int]bool{}
	for i, id := range ids {
		since := h.holes[first+i]
		if id == 0 {
			h.holes[first+i] = cmp.Or(since, h.now)
			if unacknowledged := len(h.writes) - 1 - len(h.appended); len(h.holes) > unacknowledged {
				return fmt.Errorf("corrupt: zeros at position %d", first+i)
			}
			continue
		}
		if since > 0 && since < op.began {
			return fmt.Errorf("corrupt: an earlier read returned zeros for append %d at position %d", id, first+i)
		}
		if seen[id] || h.writes[id] == nil {
			return fmt.Errorf("corrupt: append %d at position %d is a duplicate or was never written", id, first+i)
		}
		seen[id], h.positions[id] = true, first+i
	}
	for _, id := range h.appended[:op.appends] {
		if at, known := h.positions[id]; !seen[id] && (!known || at >= first) {
			return fmt.Errorf("lost or stale: acknowledged append %d is not among records %d to %d", id, first, first+len(ids))
		}
	}
	return nil
}

// TestObjectHistory checks the checker. An event is "OPERATION KIND [LAST COUNT]", or "OPERATION records ID...".
func TestObjectHistory(t *testing.T) {
	const (
		one = "1 begin, 1 locked, 1 read 0 0, 1 write, "
		two = "2 begin, 2 locked, 2 read 0 0, 2 write, "
	)
	for events, want := range map[string]string{
		one + "1 ack, 2 begin, 2 read 1 1":                                "",
		one + "2 begin, 1 ack, 2 read 0 0":                                "",
		one + "2 begin, 2 locked, 2 read 1 1, 2 write, 2 ack, 1 ack":      "",
		one + two + "2 ack":                                               "",
		one + "1 ack, 2 begin, 2 read 0 0":                                "stale",
		one + two + "2 ack, 1 ack":                                        "lost",
		one + two + "2 ack, 3 begin, 3 read 1 1":                          "lost",
		one + "2 begin, 2 read 1 2":                                       "corrupt",
		"1 begin, 1 read 7 1":                                             "corrupt",
		"1 begin, 1 locked, 1 read 0 0, " + two + "2 ack, 1 write, 1 ack": "locked twice",
		"1 begin, 1 write, 2 begin, 1 appended, 2 records":                "",
		"1 begin, 1 write, 1 appended, 1 records 1, 2 begin, 2 records":   "lost or stale",
		"1 begin, 1 write, 1 records 1 1":                                 "corrupt",
		"1 begin, 1 records 0":                                            "corrupt",
		"1 begin, 1 write, 2 begin, 2 records 0":                          "",
		"1 begin, 1 write, 2 begin, 2 records 0, 3 begin, 3 records 1":    "corrupt",
	} {
		h, ops, got := newObjectHistory(), [4]faultOp{{}, {id: 1}, {id: 2}, {id: 3}}, ""
		for text := range strings.SplitSeq(events, ", ") {
			var op int
			var e faultEvent
			fields, _ := fmt.Sscan(text, &op, &e.Kind, &e.Last, &e.Count)
			if e.Kind == "records" {
				e.Records, e.Count = []int{e.Last, e.Count}[:fields-2], 0
			}
			if err := h.apply(&ops[op], e); err != nil {
				got, _, _ = strings.Cut(err.Error(), ":")
			}
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", events, got, want)
		}
	}
}
