package rexec

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// tokenSize is the length of a token in bytes.
const TokenSize = 16

// bond names a command that outlives its connections to its caller, who alone may go on
// with it. The caller's node tells by PID and pidfd whether that one still lives.
type Session struct {
	Token  [TokenSize]byte // random, made by the caller; never logged
	Caller int32           // PID; 0: it is of a PID namespace that the node does not see
	Inode  uint64          // of its pidfd, which no other process has had
}

// bondOf is the bond of a command with the process that calls.
func NewSession(call *api.Call, token []byte) (b Session, err error) {
	b = Session{Token: [TokenSize]byte(token), Caller: call.Peer.PID}
	if b.Caller == 0 {
		return b, nil
	}
	pidfd, err := call.PeerPidfd()
	if err != nil {
		return b, err
	}
	defer func() { _ = unix.Close(pidfd) }()
	b.Inode, err = sys.Inode(pidfd)
	return b, err
}

const sessionSize = TokenSize + 4 + 8

// resumption is what kindResume carries: who wants to go on with which command, and how
// much of its stream has arrived there.
type ResumeRequest struct {
	Session  Session // the caller may be another process than before
	UID      uint32
	Received uint64
}

func (r ResumeRequest) Frame() []byte { return Frame(KindResume|Loose, wire.Append(nil, r)...) }

// openedFrame begins a connection to a command: how much has arrived there (8 bytes),
// and, if the command has its caller's place, the processes whose end matters to it.
func (c *command) openedFrame(received uint64) []byte {
	b := binary.BigEndian.AppendUint64(nil, received)
	if c.identity.PID != 0 {
		relatives := c.identity.Kin()
		if c.migrated.Load() != nil { // it may have a remnant
			relatives = append(relatives, c.identity.PID)
		}
		for _, pid := range relatives {
			b = binary.BigEndian.AppendUint32(b, uint32(pid))
		}
	}
	return Frame(KindOpened|Loose, b...)
}

// decodeKin reads the processes of kindOpened.
func DecodeRelatives(b []byte) (relatives []int32) {
	for i := 8; i+4 <= len(b); i += 4 {
		relatives = append(relatives, int32(binary.BigEndian.Uint32(b[i:])))
	}
	return relatives
}

// resume goes on with a command over conn, which belongs to it then.
func (st *sessionTable) resume(from id.Node, r ResumeRequest, conn net.Conn) *Failure {
	st.mu.Lock()
	c := st.byToken[r.Session.Token]
	mine := c != nil && c.from == from && c.req.Spec.UID == r.UID
	if mine {
		c.req.Session = r.Session
	}
	st.mu.Unlock()
	if !mine {
		return Failf(errno.NotFound, st.c.Node, "the command is not there any more, nor its result")
	}
	c.decide(true)
	c.resumed.Store(true)
	c.attachMu.Lock()
	defer c.attachMu.Unlock()
	s := c.conn.(resumableLink).Stream
	s.Detach()
	_ = conn.SetWriteDeadline(time.Now().Add(OpenTimeout))
	if _, err := conn.Write(c.openedFrame(s.Received())); err != nil {
		_ = conn.Close()
		return nil // the caller tries again
	}
	_ = conn.SetWriteDeadline(time.Time{})
	if err := s.Attach(conn, r.Received); errors.Is(err, resume.ErrLost) {
		st.log.Error("a caller does not fit to its command", "op", "resume", "peer", from, "err", err)
		s.Fail(err)
	}
	return nil
}

// askAfter is how long rexecd waits for a caller or a commit before it queries the other node, and between queries.
const QueryInterval = 2 * time.Second

// strangerTime is how long a caller whose node does not know its PID may stay disconnected.
const unknownCallerTimeout = 30 * time.Second

// askForCallers asks for the callers that are away until the daemon ends. While there are
// no commands it sleeps.
func (st *sessionTable) probeCallers() {
	tick := time.NewTicker(QueryInterval)
	defer tick.Stop()
	for {
		select {
		case <-st.ctx.Done():
			return
		case <-st.bound:
			tick.Reset(QueryInterval)
		case <-tick.C:
			if !st.probeOnce() {
				tick.Stop()
			}
		}
	}
}

// askAll asks once, and reports whether there are commands.
func (st *sessionTable) probeOnce() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, c := range st.byToken {
		after := QueryInterval
		if c.req.Session.Caller == 0 {
			after = unknownCallerTimeout
		}
		if since, lost := c.conn.(resumableLink).Lost(); lost && time.Since(since) > after {
			st.nodeLink.send(c.queryMessage())
		}
	}
	st.probing = len(st.byToken) > 0
	return st.probing
}

// ask is the question whether a caller still lives.
type CallerQuery struct {
	Node    id.Node
	Session Session
}

func (c *command) queryMessage() []byte {
	return Message(MsgCallerQuery, wire.Append(nil, CallerQuery{c.from, c.req.Session})...)
}

// ask asks the caller's node, and tells rexecd if the caller has ended. No answer says
// nothing.
func (c *control) queryCaller(a CallerQuery) {
	is := CallerState(a.Session)
	if a.Node != 0 {
		ctx, cancel := context.WithTimeout(c.s.ctx, OpenTimeout)
		defer cancel()
		conn, err := c.s.c.Peers.OpenBulk(ctx, a.Node, Callers, wire.Append(nil, a.Session)[TokenSize:])
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		_ = conn.SetReadDeadline(time.Now().Add(OpenTimeout))
		var answer [1]byte
		if _, err := io.ReadFull(conn, answer[:]); err != nil {
			return
		}
		is = answer[0]
		if is == CallerStopped && !IsStopped(a.Session.Caller) { // the command has the same PID here, or has ended
			_, _ = conn.Write([]byte{CallerAlive})
		}
	}
	if is == CallerGone {
		c.notify(Message(MsgCallerGone, a.Session.Token[:]...))
	}
}

// What a node answers about a caller. One that is stopped cannot connect again: the asker sends a byte if it
// should, because its command is not stopped. Nodes of the first versions know the first two.
const (
	CallerGone = iota
	CallerAlive
	CallerStopped
)

// HandleCallers serves a stream of kind Callers: another node asks whether a caller of
// this one still lives.
func (s *Server) HandleCallers(header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var b Session
	if !wire.Decode(append(make([]byte, TokenSize), header...), &b) {
		return
	}
	_ = conn.SetDeadline(time.Now().Add(OpenTimeout))
	is := CallerState(b)
	if is == CallerStopped && s.c.Places.Elsewhere(id.PID(b.Caller)) == 0 {
		is = CallerAlive // it is no surrogate: the asker cannot tell by its PID whether the command is stopped
	}
	if _, err := conn.Write([]byte{is}); err != nil || is != CallerStopped {
		return
	}
	if _, err := io.ReadFull(conn, make([]byte, 1)); err == nil {
		if fd, err := b.Open(); err == nil {
			_ = unix.PidfdSendSignal(fd, unix.SIGCONT, nil, 0)
			_ = unix.Close(fd)
		}
	}
}

// open opens a pidfd of the caller. The error is ESRCH if it has ended, a zombie included.
func (s *Session) Open() (pidfd int, err error) {
	if s.Caller == 0 {
		return -1, unix.ESRCH
	}
	fd, err := unix.PidfdOpen(int(s.Caller), 0)
	if err != nil {
		return -1, err
	}
	if ino, err := sys.Inode(fd); err != nil || ino != s.Inode || Readable(uintptr(fd)) {
		_ = unix.Close(fd)
		return -1, unix.ESRCH
	}
	return fd, nil
}

// callerIs is what a node answers about the caller of a bond.
func CallerState(b Session) byte {
	fd, err := b.Open()
	switch {
	case errors.Is(err, unix.ESRCH), errors.Is(err, unix.EINVAL):
		return CallerGone
	case err == nil:
		_ = unix.Close(fd)
	}
	if IsStopped(b.Caller) {
		return CallerStopped
	}
	return CallerAlive
}

// stopped reports whether a process of this node is stopped by a signal.
func IsStopped(pid int32) bool {
	r, ok := proc.RelativesOf(pid)
	return ok && r.State == 'T'
}
