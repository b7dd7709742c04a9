package rexec

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// sessionTable finds commands by session token, so that their callers can reconnect.
type sessionTable struct {
	*daemonEnv
	nodeLink *nodeLink
	procs    *processTable

	byToken *lifecycle.Sessions[*command]
	history *os.File      // the spent tokens, for the next rexecd
	probing bool          // the ticker of probeCallers is running
	bound   chan struct{} // restarts that ticker; capacity 1
}

// openHistory loads the tokens that previous daemons have spent.
func (st *sessionTable) openHistory(path string) (err error) {
	if st.history, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return err
	}
	saved, err := io.ReadAll(st.history)
	st.byToken = lifecycle.NewSessions[*command](saved)
	return err
}

// spend prevents this and later daemons from starting another command with a token. st.mu must be held.
func (st *sessionTable) spend(token lifecycle.Token) {
	if r, changed := st.byToken.Spend(token); changed {
		if _, err := st.history.WriteAt(r.Data, r.Offset); err != nil {
			st.log.Warn("cannot record a command; a delayed request could repeat it after a rexecd crash",
				"op", "rexec", "err", err)
		}
	}
}

// bind gives c a resumable link over conn. If the command is already running, the caller missed the reply; bind then
// resumes that command and returns false. Otherwise it calls beforeReply.
func (st *sessionTable) bind(c *command, conn net.Conn, beforeReply func()) bool {
	b := c.req.Session
	switch st.register(c, isDisconnected(conn)) {
	case lifecycle.Start:
		c.attachMu.Lock()
		defer c.attachMu.Unlock()
		beforeReply()
		c.first = &corkedConn{Conn: conn}
		c.first.cork() // until the command has started
		_, _ = c.first.Write(c.openedFrame(0))
		_ = c.conn.(resumableLink).Attach(c.first, 0)
		return true
	case lifecycle.Repeat:
		if f := st.resume(c.from, protocol.ResumeRequest{Session: b, UID: c.req.Spec.UID}, conn); f != nil {
			closeWith(conn, f)
		}
	case lifecycle.Ignore:
		_ = conn.Close()
	}
	return false
}

// isDisconnected reports whether the node daemon has closed conn, even if data is unread.
func isDisconnected(conn net.Conn) (is bool) {
	if c, ok := conn.(*net.UnixConn); ok {
		_ = sys.Control(c, func(fd int) error { is = sys.Events(fd, 0)&unix.POLLHUP != 0; return nil })
	}
	return is
}

// closeWith sends a failure and closes conn.
func closeWith(conn net.Conn, f *Failure) {
	_ = conn.SetWriteDeadline(time.Now().Add(protocol.GraceTimeout))
	_, _ = conn.Write(f.Frame())
	_ = conn.Close()
}

// register gives c a stream, and adds it under its token if the result is lifecycle.Start.
func (st *sessionTable) register(c *command, disconnected bool) lifecycle.Admission {
	if st.procs.inherited[sessionDigest(c.req.Session.Token)] != 0 {
		return lifecycle.Repeat
	}
	c.conn = resumableLink{&resume.Stream{}}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.startProbing()
	return st.byToken.Admit(c.req.Session.Token, c, disconnected)
}

// restore adds a command of the previous rexecd.
func (st *sessionTable) restore(c *command, s *resume.Stream) {
	c.conn = resumableLink{s}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.startProbing()
	st.byToken.Restore(c.req.Session.Token, c)
	if c.committed == nil {
		st.spend(c.req.Session.Token)
	}
}

// startProbing wakes probeCallers. st.mu must be held.
func (st *sessionTable) startProbing() {
	if !st.probing {
		st.probing = true
		poll.Wake(st.bound)
	}
}

// digest returns the sessionDigest of a command, or "" if it cannot be resumed.
func (st *sessionTable) digest(c *command) string {
	st.mu.Lock()
	defer st.mu.Unlock()
	if c.req.Session.Token == [protocol.TokenSize]byte{} {
		return ""
	}
	return sessionDigest(c.req.Session.Token)
}

func (st *sessionTable) unbind(c *command) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if t := c.req.Session.Token; st.byToken.Remove(t, c) && c.committed == nil { // a migration has its own protocol
		st.spend(t)
	}
}

// openedFrame encodes KindOpened: the number of bytes received (8 bytes) and, for a placed command, the PIDs whose
// exit must be reported.
func (c *command) openedFrame(received uint64) []byte {
	b := binary.BigEndian.AppendUint64(nil, received)
	if c.identity.PID != 0 {
		relatives := c.identity.Kin()
		if c.migrated.Load() != nil { // it may have an intermediate surrogate
			relatives = append(relatives, c.identity.PID)
		}
		for _, pid := range relatives {
			b = binary.BigEndian.AppendUint32(b, uint32(pid))
		}
	}
	return protocol.Frame(protocol.KindOpened|protocol.Loose, b...)
}

// resume attaches conn to an existing command. Unless it returns a failure, it takes ownership of conn.
func (st *sessionTable) resume(from id.Node, r protocol.ResumeRequest, conn net.Conn) *Failure {
	st.mu.Lock()
	c := st.byToken.Lookup(r.Session.Token)
	mine := c != nil && c.from == from && c.req.Spec.UID == r.UID
	outdated := mine && c.conn.(resumableLink).Outdated(r.Received) // the request was delayed in the network
	if mine && !outdated {
		c.req.Session = r.Session
		c.journal.Update(func(s *persist.State) { s.Session = r.Session })
	}
	st.mu.Unlock()
	if c == nil && !st.procs.endAbandoned(r.Session.Token) {
		return protocol.Failf(errno.Unavailable, st.c.Node, "the command was killed but has not exited yet")
	}
	if !mine {
		return protocol.Failf(errno.NotFound, st.c.Node, "the command no longer exists and its result is unknown")
	}
	if outdated {
		return protocol.Failf(errno.Invalid, st.c.Node, "the requested output is no longer buffered")
	}
	c.decide(true)
	c.resumed.Store(true)
	c.attachMu.Lock()
	defer c.attachMu.Unlock()
	s := c.conn.(resumableLink).Stream
	s.Detach()
	_ = conn.SetWriteDeadline(time.Now().Add(protocol.OpenTimeout))
	if _, err := conn.Write(c.openedFrame(s.Received())); err != nil {
		_ = conn.Close()
		return nil // the caller tries again
	}
	_ = conn.SetWriteDeadline(time.Time{})
	if err := s.Attach(conn, r.Received); errors.Is(err, resume.ErrLost) {
		st.log.Error("cannot resume a command: the caller's stream position does not match",
			"op", "resume", "peer", from, "err", err)
		s.Fail(err)
	}
	return nil
}

// unknownCallerTimeout is how long a caller whose node does not know its PID may stay disconnected.
const unknownCallerTimeout = 30 * time.Second

// probeCallers periodically checks whether disconnected callers are alive, until the daemon ends. It sleeps while
// there are no sessions.
func (st *sessionTable) probeCallers() {
	tick := time.NewTicker(protocol.QueryInterval)
	defer tick.Stop()
	for {
		select {
		case <-st.ctx.Done():
			return
		case <-st.bound:
			tick.Reset(protocol.QueryInterval)
		case <-tick.C:
			if !st.probeOnce() {
				tick.Stop()
			}
		}
	}
}

// probeOnce sends a query for each disconnected caller, and reports whether any sessions exist.
func (st *sessionTable) probeOnce() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	for c := range st.byToken.All() {
		after := protocol.QueryInterval
		if c.req.Session.Caller == 0 {
			after = unknownCallerTimeout
		}
		if since, lost := c.conn.(resumableLink).Lost(); lost && time.Since(since) > after && !c.req.Adopted {
			st.nodeLink.send(c.queryMessage())
		}
	}
	st.probing = st.byToken.Len() > 0
	return st.probing
}

func (c *command) queryMessage() []byte {
	return protocol.Message(protocol.MsgCallerQuery,
		wire.Append(nil, protocol.CallerQuery{Node: c.from, Session: c.req.Session})...)
}

// callerGone stops waiting for a caller that has exited.
func (st *sessionTable) callerGone(token [protocol.TokenSize]byte) {
	st.mu.Lock()
	c := st.byToken.Lookup(token)
	st.mu.Unlock()
	if c == nil {
		return
	}
	c.decide(false)
	if _, lost := c.conn.(resumableLink).Lost(); lost {
		c.conn.(resumableLink).Fail(io.EOF)
	}
}

// committed lets an arriving member of a job run.
func (st *sessionTable) committed(token [protocol.TokenSize]byte) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if c := st.byToken.Lookup(token); c != nil {
		c.decide(true)
	}
}

// placed returns the command that runs with a caller's PID, or nil.
func (st *sessionTable) placed(pid int32) *command {
	st.mu.Lock()
	defer st.mu.Unlock()
	for c := range st.byToken.All() {
		if c.serving.Load() && c.identity.PID == pid && st.procs.running.Lookup(pid) == c.p && !poll.Closed(c.done) {
			return c
		}
	}
	return nil
}
