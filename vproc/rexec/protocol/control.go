package protocol

import (
	"encoding/binary"

	"ssi/internal/resume"
	"ssi/internal/usock"
)

// Connection types. A connection to rexecd starts with its type (1 byte) and a node number (2 bytes). The comments say
// which node that is, and what follows.
const (
	ConnControl      = 'C' // this node; control messages in both directions
	ConnCommand      = 'R' // the caller's node; see ReadOpening
	ConnMigration    = 'M' // the source; a migration stream
	ConnRecall       = 'B' // only for direct streams: a ConnMigration that a drained node accepts too
	ConnOrder        = 'O' // the target; migration orders
	ConnShrink       = 'S' // unused; a request to turn a caller into a surrogate
	ConnLocks        = 'K' // the command's node; a KindLocks frame with the Session of a caller with locks
	ConnGuestTunnel  = 'G' // the peer; a packet tunnel that the peer opened
	ConnOwnerTunnel  = 'W' // the peer; the packet tunnel requested by MsgOpenTunnel
	ConnPageServer   = 'L' // the peer; a page stream that the peer opened
	ConnPageClient   = 'P' // the peer; the page stream requested by MsgOpenPages
	ConnUrings       = 'U' // only for direct streams: the source; see migrate.Engine.prepareUrings
	ConnAdoption     = 'A' // unused; an adoption.Request and its reply, as JSON
	ConnServed       = 'V' // this node if it is drained, else 0; the reply is migrate.Engine.Served as JSON
	ConnReleasePorts = 'H' // unused; calls migrate.Engine.ReleasePorts, and the reply is null as JSON
	ConnCheckpoint   = 'J' // unused; an order to save or restart a job
	ConnDirect       = 'D' // unused; one byte with the descriptor of a TCP connection from another node's rexecd

	ConnSocketCall = usock.ForErrand // unused; a socket call from iod
)

// Control messages between the node daemon and rexecd. They use the framing of package resume.
const (
	MsgExit         = iota + 1 // to rexecd: a proc.Exit; a process exited, stopped or continued
	MsgNodeDown                // to rexecd: a node (2 bytes) left the cluster; the cause follows
	MsgFence                   // to rexecd: kill the commands of other nodes; the cause follows
	MsgServe                   // to rexecd: commands may run
	MsgLease                   // to rexecd: how long commands may run without a node daemon (ms, 4 bytes)
	MsgCallerGone              // to rexecd: the caller with this session token has exited
	MsgReset                   // to node: all PIDs follow; whether rexecd has direct streams (1 byte, optional)
	MsgPlaceholder             // to node: a PID (4 bytes), and whether it is a placeholder (1 byte)
	MsgPlaced                  // to node: a PID (4 bytes), and whether it runs here for a surrogate (1 byte)
	MsgRestartSpawn            // to node: the spawn daemon is hung
	MsgCallerQuery             // to node: a CallerQuery
	MsgCommitQuery             // to node: a migrate.CommitQuery
	MsgOpenTunnel              // to node: open a packet tunnel to a node (2 bytes)
	MsgOpenPages               // to node: open a page stream to a node (2 bytes)
	MsgRenew                   // to rexecd: the end of the node's lease, or 0 (sys.Boottime, 8 bytes)
	MsgArriving                // to node: a PID (4 bytes), and whether it is migrating to this node (1 byte)
	MsgCommitted               // to rexecd: the migration with this session token was committed
	MsgHeld                    // to node: the PID (4 bytes) of an adopted process, and its host or 0 (2 bytes)
	MsgAdoption                // to node: a home node (2 bytes) must ask for its adopted processes
)

// Message encodes a control message.
func Message(k byte, data ...byte) []byte {
	b := make([]byte, HeadSize, HeadSize+len(data))
	resume.PutHead(b, k, len(data))
	return append(b, data...)
}

// DeclaredDead is the cause in the MsgFence that follows a rejoin.
const DeclaredDead = "it was declared dead"

// PIDMessage encodes MsgPlaceholder, MsgPlaced or MsgArriving.
func PIDMessage(k byte, pid int32, is bool) []byte {
	return Message(k, append(binary.BigEndian.AppendUint32(nil, uint32(pid)), Flag(is))...)
}

// Flag encodes a boolean as 0 or 1.
func Flag(is bool) byte {
	if is {
		return 1
	}
	return 0
}
