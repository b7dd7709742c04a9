package protocol

import (
	"encoding/binary"

	"ssi/internal/resume"
	"ssi/internal/usock"
)

// The first byte of a connection to the role rexecd says what it is.
const (
	ConnControl     = 'C' // the node role's number follows (2 bytes), then notes both ways
	ConnCommand     = 'R' // the number of the caller's node (2 bytes), then what opens a command
	ConnMigration   = 'M' // the same, then a stream of kind Moves
	ConnOrder       = 'O' // the number of a target, then an order to move a process there: see order.go
	ConnShrink      = 'S' // two bytes, then a shrinking
	ConnGuestTunnel = 'G' // the number of a node, then its stream of kind Packets
	ConnOwnerTunnel = 'W' // the number of a node, then the stream of kind Packets that noteTunnel has asked for
	ConnPageServer  = 'L' // the number of a node, then its stream of kind Pages
	ConnPageClient  = 'P' // the number of a node, then the stream of kind Pages that notePages has asked for

	ConnSocketCall = usock.ForErrand // from the role iod
)

// A note is what the roles node and rexecd tell each other: frames of package resume.
const (
	MsgExit         = iota + 1 // to rexecd: a process ended, stopped or went on: a proc.Exit
	MsgNodeDown                // to rexecd: a node (2 bytes) left the membership, why
	MsgFence                   // to rexecd: the commands of other nodes end, why
	MsgServe                   // to rexecd: commands may run
	MsgLease                   // to rexecd: milliseconds (4 bytes) for which they may without a node role
	MsgCallerGone              // to rexecd: the caller who is asked for (16 bytes) has ended
	MsgReset                   // to node: all stand-ins and placed processes follow
	MsgPlaceholder             // to node: a process (4 bytes) is a stand-in or not (1 byte)
	MsgPlaced                  // to node: a process (4 bytes) lives here for its surrogate or not (1 byte)
	MsgRestartSpawn            // to node: the role spawn hangs
	MsgCallerQuery             // to node: has a caller ended? See bond
	MsgCommitQuery             // to node: has a process that waits here stayed where it was? A doubt
	MsgOpenTunnel              // to node: a stream of kind Packets is wanted, to a node (2 bytes)
	MsgOpenPages               // to node: the same of kind Pages
)

// note makes a frame.
func Message(k byte, data ...byte) []byte {
	b := make([]byte, HeadSize, HeadSize+len(data))
	resume.PutHead(b, k, len(data))
	return append(b, data...)
}

func PIDMessage(k byte, pid int32, is bool) []byte {
	return Message(k, append(binary.BigEndian.AppendUint32(nil, uint32(pid)), Flag(is))...)
}

func Flag(is bool) byte {
	if is {
		return 1
	}
	return 0
}
