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
const tokenSize = 16

// bond names a command that outlives its connections to its caller, who alone may go on
// with it. The caller's node tells by PID and pidfd whether that one still lives.
type bond struct {
	Token  [tokenSize]byte // random, made by the caller; never logged
	Caller int32           // PID; 0: it is of a PID namespace that the node does not see
	Inode  uint64          // of its pidfd, which no other process has had
}

// bondOf is the bond of a command with the process that calls.
func bondOf(call *api.Call, token []byte) (b bond, err error) {
	b = bond{Token: [tokenSize]byte(token), Caller: call.Peer.PID}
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

const bondSize = tokenSize + 4 + 8

// resumption is what kindResume carries: who wants to go on with which command, and how
// much of its stream has arrived there.
type resumption struct {
	Bond     bond // the caller may be another process than before
	UID      uint32
	Received uint64
}

func (r resumption) frame() []byte { return frame(kindResume|loose, wire.Append(nil, r)...) }

// openedFrame begins a connection to a command: how much has arrived there (8 bytes),
// and, if the command has its caller's place, the processes whose end matters to it.
func (c *command) openedFrame(received uint64) []byte {
	b := binary.BigEndian.AppendUint64(nil, received)
	if c.place.PID != 0 {
		kin := c.place.Kin()
		if c.moved.Load() != nil { // it may have a remnant
			kin = append(kin, c.place.PID)
		}
		for _, pid := range kin {
			b = binary.BigEndian.AppendUint32(b, uint32(pid))
		}
	}
	return frame(kindOpened|loose, b...)
}

// decodeKin reads the processes of kindOpened.
func decodeKin(b []byte) (kin []int32) {
	for i := 8; i+4 <= len(b); i += 4 {
		kin = append(kin, int32(binary.BigEndian.Uint32(b[i:])))
	}
	return kin
}

// resume goes on with a command over conn, which belongs to it then.
func (d *sessionTable) resume(from id.Node, r resumption, conn net.Conn) *Failure {
	d.mu.Lock()
	c := d.bonds[r.Bond.Token]
	mine := c != nil && c.from == from && c.req.spec.UID == r.UID
	if mine {
		c.req.bond = r.Bond
	}
	d.mu.Unlock()
	if !mine {
		return lost(errno.NotFound, d.c.Node, "the command is not there any more, nor its result")
	}
	c.decide(true)
	c.resumed.Store(true)
	c.joining.Lock()
	defer c.joining.Unlock()
	s := c.conn.(lasting).Stream
	s.Detach()
	_ = conn.SetWriteDeadline(time.Now().Add(openTime))
	if _, err := conn.Write(c.openedFrame(s.Received())); err != nil {
		_ = conn.Close()
		return nil // the caller tries again
	}
	_ = conn.SetWriteDeadline(time.Time{})
	if err := s.Attach(conn, r.Received); errors.Is(err, resume.ErrLost) {
		d.log.Error("a caller does not fit to its command", "op", "resume", "peer", from, "err", err)
		s.Fail(err)
	}
	return nil
}

// askAfter is how long rexecd waits for a caller or a commit before it queries the other node, and between queries.
const askAfter = 2 * time.Second

// strangerTime is how long a caller whose node does not know its PID may stay disconnected.
const strangerTime = 30 * time.Second

// askForCallers asks for the callers that are away until the daemon ends. While there are
// no commands it sleeps.
func (d *sessionTable) askForCallers() {
	tick := time.NewTicker(askAfter)
	defer tick.Stop()
	for {
		select {
		case <-d.ctx.Done():
			return
		case <-d.bound:
			tick.Reset(askAfter)
		case <-tick.C:
			if !d.askAll() {
				tick.Stop()
			}
		}
	}
}

// askAll asks once, and reports whether there are commands.
func (d *sessionTable) askAll() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.bonds {
		after := askAfter
		if c.req.bond.Caller == 0 {
			after = strangerTime
		}
		if since, lost := c.conn.(lasting).Lost(); lost && time.Since(since) > after {
			d.nodeLink.tell(c.askNote())
		}
	}
	d.asking = len(d.bonds) > 0
	return d.asking
}

// ask is the question whether a caller still lives.
type ask struct {
	Node id.Node
	Bond bond
}

func (c *command) askNote() []byte {
	return note(noteAsk, wire.Append(nil, ask{c.from, c.req.bond})...)
}

// ask asks the caller's node, and tells rexecd if the caller has ended. No answer says
// nothing.
func (c *control) ask(a ask) {
	is := callerIs(a.Bond)
	if a.Node != 0 {
		ctx, cancel := context.WithTimeout(c.s.ctx, openTime)
		defer cancel()
		conn, err := c.s.c.Peers.OpenBulk(ctx, a.Node, Callers, wire.Append(nil, a.Bond)[tokenSize:])
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		_ = conn.SetReadDeadline(time.Now().Add(openTime))
		var answer [1]byte
		if _, err := io.ReadFull(conn, answer[:]); err != nil {
			return
		}
		is = answer[0]
		if is == callerStopped && !stopped(a.Bond.Caller) { // the command has the same PID here, or has ended
			_, _ = conn.Write([]byte{callerLives})
		}
	}
	if is == callerGone {
		c.tell(note(noteGone, a.Bond.Token[:]...))
	}
}

// What a node answers about a caller. One that is stopped cannot connect again: the asker sends a byte if it
// should, because its command is not stopped. Nodes of the first versions know the first two.
const (
	callerGone = iota
	callerLives
	callerStopped
)

// HandleCallers serves a stream of kind Callers: another node asks whether a caller of
// this one still lives.
func (s *Server) HandleCallers(header []byte, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var b bond
	if !wire.Decode(append(make([]byte, tokenSize), header...), &b) {
		return
	}
	_ = conn.SetDeadline(time.Now().Add(openTime))
	is := callerIs(b)
	if is == callerStopped && s.c.Places.Elsewhere(id.PID(b.Caller)) == 0 {
		is = callerLives // it is no surrogate: the asker cannot tell by its PID whether the command is stopped
	}
	if _, err := conn.Write([]byte{is}); err != nil || is != callerStopped {
		return
	}
	if _, err := io.ReadFull(conn, make([]byte, 1)); err == nil {
		if fd, err := b.open(); err == nil {
			_ = unix.PidfdSendSignal(fd, unix.SIGCONT, nil, 0)
			_ = unix.Close(fd)
		}
	}
}

// open opens a pidfd of the caller. The error is ESRCH if it has ended, a zombie included.
func (o *bond) open() (pidfd int, err error) {
	if o.Caller == 0 {
		return -1, unix.ESRCH
	}
	fd, err := unix.PidfdOpen(int(o.Caller), 0)
	if err != nil {
		return -1, err
	}
	if ino, err := sys.Inode(fd); err != nil || ino != o.Inode || readable(uintptr(fd)) {
		_ = unix.Close(fd)
		return -1, unix.ESRCH
	}
	return fd, nil
}

// callerIs is what a node answers about the caller of a bond.
func callerIs(b bond) byte {
	fd, err := b.open()
	switch {
	case errors.Is(err, unix.ESRCH), errors.Is(err, unix.EINVAL):
		return callerGone
	case err == nil:
		_ = unix.Close(fd)
	}
	if stopped(b.Caller) {
		return callerStopped
	}
	return callerLives
}

// stopped reports whether a process of this node is stopped by a signal.
func stopped(pid int32) bool {
	r, ok := proc.RelativesOf(pid)
	return ok && r.State == 'T'
}
