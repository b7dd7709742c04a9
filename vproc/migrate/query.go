package migrate

import (
	"bytes"
	"context"
	"io"
	"net"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/wire"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// doubt is the question of a target whether the process has stayed at the node that it was to leave.
type CommitQuery struct {
	Node    id.Node
	Session protocol.Session // with the Inode of the journey
	Guest   bool             // that node is not its home
}

// wasAborted asks the source of a migration whether it was aborted. It returns false if there is no answer.
func WasAborted(ctx context.Context, peers protocol.Opener, a CommitQuery) bool {
	ctx, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
	defer cancel()
	conn, err := peers.OpenBulk(ctx, a.Node, BulkCommitQuery, wire.Append(nil, a))
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	var answer [1]byte
	_, err = io.ReadFull(protocol.TimeoutConn{Conn: conn}, answer[:])
	return err == nil && answer[0] == protocol.CallerGone
}

// HandleDoubts serves a stream of kind Doubts. The answer is callerGone if no surrogate is ever going to come.
func (co *Coordinator) HandleDoubts(header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var d CommitQuery
	if !wire.Decode(header, &d) {
		return
	}
	answer, gone := byte(protocol.CallerAlive), protocol.CallerState(d.Session) == protocol.CallerGone
	if gone && !d.Guest || isDetached(d.Session) && NotSurrogate(d.Session) || !d.Guest && isOtherSurrogate(d.Session) {
		answer = protocol.CallerGone
	}
	_, _ = protocol.TimeoutConn{Conn: conn}.Write([]byte{answer})
}

// stayed reports whether a process that nobody moves is certainly no surrogate. A daemon
// that was killed may have left it on its way to that, with all signals blocked: see package inject.
func NotSurrogate(b protocol.Session) bool {
	const allBlocked = "fffffffffffbfeff"
	status, err := proc.File(int(b.Caller), "status")
	return err == nil && string(proc.Field(status, "SigBlk")) != allBlocked && !surrogate.Is(int(b.Caller))
}

// leftLater reports whether a process is the surrogate of another move than that of a bond.
func isOtherSurrogate(b protocol.Session) bool {
	if !surrogate.Is(int(b.Caller)) {
		return false
	}
	env, err := proc.File(int(b.Caller), "environ")
	return err == nil && len(env) > 0 && !bytes.HasPrefix(env, []byte(protocol.TokenVariable(b.Token)))
}

// released reports whether the role rexecd has let a process go that it was to move. One that has moved it ends first.
func isDetached(b protocol.Session) bool {
	status, err := proc.File(int(b.Caller), "status")
	return err == nil && string(proc.Field(status, "TracerPid")) == "0" && protocol.CallerState(b) != protocol.CallerGone
}
