package journal

import (
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
)

// movement is the state of a link whose one end migrates with a process.
type movement struct {
	tentative atomic.Bool
	peer      atomic.Uint64 // the number of moves in the upper half, and the node
	successor atomic.Uint32
}

// SetTentative records whether the migration that has created the link is still to be committed.
func (j *Journal) SetTentative(is bool) { j.head.movement.tentative.Store(is) }

// Tentative returns what SetTentative has recorded.
func (j *Journal) Tentative() bool { return j.head.movement.tentative.Load() }

// SetPeer records the node of the other end, and how often the movable end has moved.
func (j *Journal) SetPeer(n id.Node, moves uint32) {
	j.head.movement.peer.Store(uint64(moves)<<32 | uint64(n))
}

// Peer returns what SetPeer has recorded.
func (j *Journal) Peer() (n id.Node, moves uint32) {
	peer := j.head.movement.peer.Load()
	return id.Node(uint32(peer)), uint32(peer >> 32)
}

// SetSuccessor records that this end has moved to a node.
func (j *Journal) SetSuccessor(n id.Node) { j.head.movement.successor.Store(uint32(n)) }

// Successor returns what SetSuccessor has recorded, or 0.
func (j *Journal) Successor() id.Node { return id.Node(j.head.movement.successor.Load()) }

// State is what another Journal needs to continue a link.
type State struct {
	Acked    uint64 // the offset of Log
	Log      []byte
	Finished bool

	Delivered uint64 // Inbound.Offset
	Done      int64  // see Rest
	Begun     bool
	Sender    unix.Ucred
}

// Settled reports whether everything that was read from the program is in the log. No transfer may be in progress.
func (j *Journal) Settled() bool {
	return !j.outbound().reading && (!j.head.source || sys.Unread(j.stage[0]) == 0)
}

// Export returns the state of a Journal that is Settled.
func (j *Journal) Export() State {
	end, unacked := j.Logged()
	first, _ := j.From(end - unacked)
	wrapped, _ := j.From(end - unacked + uint64(len(first)))
	in := j.Inbound()
	return State{Acked: end - unacked, Log: slices.Concat(first, wrapped), Finished: j.Finished(),
		Delivered: in.Offset, Done: in.done, Begun: in.begun, Sender: in.Sender}
}

// Import gives a new Journal a state.
func (j *Journal) Import(s State) error {
	j.update(func(in *Inbound) { in.Offset, in.done, in.begun, in.Sender = s.Delivered, s.Done, s.Begun, s.Sender })
	j.head.acked.Store(s.Acked)
	j.head.out.update(func(o *outbound) { o.end = s.Acked })
	return j.Append(s.Finished, s.Log)
}
