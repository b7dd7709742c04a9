package migrate

import (
	"bytes"
	"context"
	"io"
	"net"
	"slices"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// CommitQuery is the target's question to the source whether a migration was aborted.
type CommitQuery struct {
	Node    id.Node
	Session protocol.Session // Inode is streamHeader.Inode
	Guest   bool             // the source is not the home node
}

// Committed is an answer to a CommitQuery for a member of a job. The others are those to a protocol.CallerQuery.
const Committed = 'c'

// sendQuery makes the node daemon call AskSource.
func (t *target) sendQuery() {
	t.engine.c.Notify(protocol.Message(protocol.MsgCommitQuery, wire.Append(nil, t.query)...))
}

// AskSource returns the source's answer to a query, or protocol.CallerAlive if there is none.
func AskSource(ctx context.Context, peers protocol.Opener, a CommitQuery) byte {
	ctx, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
	defer cancel()
	conn, err := peers.OpenBulk(ctx, a.Node, BulkCommitQuery, wire.Append(nil, a))
	if err != nil {
		return protocol.CallerAlive
	}
	defer func() { _ = conn.Close() }()
	answer := [1]byte{protocol.CallerAlive}
	_, _ = io.ReadFull(protocol.TimeoutConn{Conn: conn}, answer[:]) // the target asks again
	return answer[0]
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
		!d.Guest && isOtherSurrogate(d.Session) || co.wasAborted(d.Session.Token) {
		answer = protocol.CallerGone
	}
	if markOf(co.c.RunDir, d.Session.Token).exists() { // last, because it is created before the process ends
		answer = Committed
	}
	_, _ = protocol.TimeoutConn{Conn: conn}.Write([]byte{answer})
}

// maxFailures is the number of failed migrations that a Coordinator remembers.
const maxFailures = 1024

// failure is a migration that returned an error. Its target may not know yet whether it was committed.
type failure struct {
	protocol.Session
	settled, aborted bool
}

func (co *Coordinator) noteFailures(g group) {
	co.c.Lock.Lock()
	defer co.c.Lock.Unlock()
	for _, m := range g {
		f := &failure{Token: m.Token, Caller: int32(m.PID), Inode: m.Inode}
		co.failures = append(co.failures[max(len(co.failures)+1-maxFailures, 0):], f)
	}
}

// settleFailure records whether the previous migration of a process was aborted, because /proc no longer shows that
// once the next one has begun.
func (co *Coordinator) settleFailure(ctx context.Context, m *source) {
	f := co.findFailure(func(f *failure) bool { return !f.settled && f.Caller == int32(m.PID) && f.Inode == m.Inode })
	if f == nil {
		return
	}
	aborted := false
	poll.Until(ctx, protocol.OpenTimeout, func() bool { // it may be parked until rexecd has restarted
		aborted = isDetached(f.Session) && NotSurrogate(f.Session)
		return aborted || hasLeft(f.Session)
	})
	co.c.Lock.Lock()
	defer co.c.Lock.Unlock()
	f.settled, f.aborted = true, aborted
}

// requestTokenSize is the length of the prefix that the tokens of a job's members have in common with that of its
// request. The node daemon knows only the latter.
const requestTokenSize = protocol.TokenSize / 2

func (co *Coordinator) wasAborted(token [protocol.TokenSize]byte) bool {
	return co.findFailure(func(f *failure) bool {
		return f.aborted && bytes.HasPrefix(token[:], f.Token[:requestTokenSize])
	}) != nil
}

func (co *Coordinator) findFailure(match func(*failure) bool) *failure {
	co.c.Lock.Lock()
	defer co.c.Lock.Unlock()
	if i := slices.IndexFunc(co.failures, match); i >= 0 {
		return co.failures[i]
	}
	return nil
}

// hasLeft reports whether a process has exited or become a surrogate.
func hasLeft(b protocol.Session) bool {
	return protocol.CallerState(b) == protocol.CallerGone || surrogate.Is(int(b.Caller))
}

// NotSurrogate reports whether a process that is not being migrated is certainly not a surrogate. A killed rexecd may
// have left it parked or about to become one, with all signals blocked; see package inject.
func NotSurrogate(b protocol.Session) bool {
	const allBlocked = "fffffffffffbfeff"
	status, err := proc.File(proc.Task(int(b.Caller)), "status")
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
	status, err := proc.File(proc.Task(int(b.Caller)), "status")
	return err == nil && string(proc.Field(status, "TracerPid")) == "0" &&
		protocol.CallerState(b) != protocol.CallerGone
}
