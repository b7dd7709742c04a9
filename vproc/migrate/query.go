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

// CommitQuery is the target's question to the source whether a migration was aborted.
type CommitQuery struct {
	Node    id.Node
	Session protocol.Session // Inode is streamHeader.Inode
	Guest   bool             // the source is not the home node
}

// WasAborted asks the source of a migration whether it was aborted. It returns false if there is no answer.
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

// HandleDoubts answers a CommitQuery. The answer is protocol.CallerGone if no surrogate will ever connect to the
// target.
func (co *Coordinator) HandleDoubts(header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var d CommitQuery
	if !wire.Decode(header, &d) {
		return
	}
	answer, gone := byte(protocol.CallerAlive), protocol.CallerState(d.Session) == protocol.CallerGone
	if gone && !d.Guest || isDetached(d.Session) && NotSurrogate(d.Session) ||
		!d.Guest && isOtherSurrogate(d.Session) {
		answer = protocol.CallerGone
	}
	_, _ = protocol.TimeoutConn{Conn: conn}.Write([]byte{answer})
}

// NotSurrogate reports whether a process that is not being migrated is certainly not a surrogate. A killed rexecd may
// have left it about to become one, with all signals blocked; see package inject.
func NotSurrogate(b protocol.Session) bool {
	const allBlocked = "fffffffffffbfeff"
	status, err := proc.File(int(b.Caller), "status")
	return err == nil && string(proc.Field(status, "SigBlk")) != allBlocked && !surrogate.Is(int(b.Caller))
}

// isOtherSurrogate reports whether the session's process is the surrogate of a different migration.
func isOtherSurrogate(b protocol.Session) bool {
	if !surrogate.Is(int(b.Caller)) {
		return false
	}
	env, err := proc.File(int(b.Caller), "environ")
	return err == nil && len(env) > 0 && !bytes.HasPrefix(env, []byte(protocol.TokenVariable(b.Token)))
}

// isDetached reports whether the process is alive and no longer traced. After a commit, rexecd ends it before
// detaching.
func isDetached(b protocol.Session) bool {
	status, err := proc.File(int(b.Caller), "status")
	return err == nil && string(proc.Field(status, "TracerPid")) == "0" &&
		protocol.CallerState(b) != protocol.CallerGone
}
