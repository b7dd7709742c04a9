package place

import (
	"encoding/binary"
	"slices"

	"ssi/internal/id"
	"ssi/internal/wire"
)

// Moves is one node's report on the migrations that may hide a process from a request to all nodes.
//
// The nodes execute such a request at different times, so it could find a process on none of them, or on two. Each
// node therefore skips the processes that it lists in Moving. The requester then searches for those that no node has
// covered (Missed), and repeats the request for each. A process can still get the request twice, if it starts to
// migrate after one node has executed the request, and reaches another node that has not.
type Moves struct {
	Moving  []id.PID // arriving, leaving or recently departed; sorted
	Arrived []id.PID // recently arrived, and covered by this node's part of the request
}

// maxMoves is the maximum length of a list in an encoded report.
const maxMoves = 1 << 16

// Skips reports whether the node leaves a process to the requester.
func (m Moves) Skips(pid id.PID) bool {
	_, found := slices.BinarySearch(m.Moving, pid)
	return found
}

// Missed returns the processes that some node has skipped and none has covered, in order.
func Missed(reports ...Moves) []id.PID {
	var missed []id.PID
	covered := map[id.PID]bool{}
	for _, m := range reports {
		missed = append(missed, m.Moving...)
		for _, pid := range m.Arrived {
			covered[pid] = true
		}
	}
	slices.Sort(missed)
	return slices.DeleteFunc(slices.Compact(missed), func(pid id.PID) bool { return covered[pid] })
}

// Encode returns the two lists as unsigned varints, each after its length. The result is never empty.
func (m Moves) Encode() (b []byte) {
	for _, list := range [][]id.PID{m.Moving, m.Arrived} {
		list = list[:min(len(list), maxMoves)]
		b = binary.AppendUvarint(b, uint64(len(list)))
		for _, pid := range list {
			b = binary.AppendUvarint(b, uint64(pid))
		}
	}
	return b
}

// DecodeMoves reverses Encode. It fails for a malformed report, and for the empty one of an older node.
func DecodeMoves(b []byte) (m Moves, ok bool) {
	r := wire.Reader{B: b}
	for _, list := range []*[]id.PID{&m.Moving, &m.Arrived} {
		for n := r.Uvarint(maxMoves); n > 0 && !r.Bad; n-- {
			pid := id.PID(r.Uvarint(uint64(id.MaxNode+1)<<id.PIDShift - 1))
			if pid.Home() != 0 {
				*list = append(*list, pid)
			}
		}
	}
	if r.Bad {
		return Moves{}, false
	}
	slices.Sort(m.Moving)
	return m, true
}
