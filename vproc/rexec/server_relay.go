package rexec

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// relay carries the frames of a local caller to and from a command. It passes whole
// frames only, so that it can always add some of its own.
type relay struct {
	failState
	node      id.Node
	name      string // of the command
	remote    net.Conn
	waker     *waker // of the caller
	s         *Server
	identity  proc.Place // of the caller, which the command gets if it can; or none
	resumable bool       // the command outlives this relay: a caller that is cut off comes back
	retried   bool       // the command may have begun

	forwarder bool        // the caller is one
	answer    *time.Timer // ends a kept stream; nil: it is a new one

	closed       atomic.Bool // all outputs are
	migrated     atomic.Bool // it has left that node
	resultSent   atomic.Bool // the result of the command was passed on
	closeMu      sync.Mutex  // held while left changes, and by who writes beside forth
	callerClosed atomic.Bool // the caller has closed, and the command's side was told
	reusable     bool        // the stream serves another command; of the goroutine of back
}

// relay runs req on a node for the caller of call.
func (s *Server) relay(ctx context.Context, call *api.Call, node id.Node, req *protocol.Request, in *api.ExecRequest) error {
	r := &relay{s: s, node: node, name: req.Name(), identity: req.Spec.Place, retried: in.Again, failState: newFailState()}
	if f := s.enter(ctx, r, s.peer(node), &s.relays); f != nil {
		return f.Err
	}
	defer s.leave(r, &s.relays)
	ctx, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
	defer cancel()
	if err := r.open(ctx, req); err != nil {
		if s.hasLeft(node) { // the caller need not try again
			return errno.New(errno.NotFound, "", node, "left the cluster")
		}
		return err
	}
	return r.serve(call, func() (net.Conn, error) {
		if r.resumable {
			if conn := s.shrink(&call.Peer, in, req); conn != nil {
				return conn, nil
			}
		}
		return call.Upgrade(api.ExecReply{Lasting: r.resumable})
	})
}

// gone reports whether a node has left the cluster.
func (s *Server) hasLeft(n id.Node) bool { return s.c.Alive != nil && !s.c.Alive(n) }

// peer is a node, or 0 for this one.
func (s *Server) peer(n id.Node) id.Node {
	if n == s.c.Node {
		return 0
	}
	return n
}

// HandleResume serves the method api.ExecResume.
func (s *Server) HandleResume(ctx context.Context, call *api.Call, in api.ExecResumption) error {
	if len(in.Token) != protocol.TokenSize || in.Node != 0 && !in.Node.Valid() {
		return errno.New(errno.Invalid, "", 0, "no command is named")
	}
	if in.Node == 0 {
		in.Node = s.c.Node
	}
	r := &relay{s: s, node: in.Node, name: "the command", resumable: true, forwarder: in.Heir, failState: newFailState()}
	switch pid := id.PID(call.Peer.PID); { // it may be a surrogate whose process has moved
	case in.Node == s.c.Node:
		s.c.Places.Back(pid)
	case !in.Heir && s.c.Places.Elsewhere(pid) != 0:
		s.c.Places.Away(pid, in.Node)
	}
	if !in.Heir { // the command has the place of the one before
		if own, ok := proc.RelativesOf(call.Peer.PID); ok {
			r.identity = protocol.IdentityOf(call.Peer.PID, &own)
		}
	}
	if f := s.enter(ctx, r, s.peer(in.Node), &s.relays); f != nil {
		return f.Err
	}
	defer s.leave(r, &s.relays)
	b, err := protocol.NewSession(call, in.Token)
	if err != nil {
		return errno.New(errno.Other, "", 0, "process %d: %w", call.Peer.PID, err)
	}
	again := protocol.ResumeRequest{Session: b, UID: call.Peer.UID, Received: in.Received}
	if err := r.reopen(ctx, again.Frame()); err != nil {
		return err
	}
	return r.serve(call, func() (net.Conn, error) { return call.Upgrade(api.ExecReply{Lasting: true}) })
}

// open begins the command.
func (r *relay) open(ctx context.Context, req *protocol.Request) error {
	r.resumable = req.Session != (protocol.Session{})
	if r.resumable && r.node != r.s.c.Node && r.s.pool.isLegacy(r.node) {
		if r.retried {
			return errno.New(errno.Unavailable, "", r.node, "%w", api.ErrEnded)
		}
		r.resumable, req.Session, req.TTY = false, protocol.Session{}, nil
	}
	b, err := req.Append(nil)
	if err != nil {
		return errno.New(errno.Full, "", r.node, "%s: %w", r.name, err)
	}
	if r.resumable || r.node == r.s.c.Node {
		unknown := r.s.hasLeft(r.node) // then it is the node that is not found, and not the kind of stream
		err := r.openStream(ctx, b)
		if r.resumable && errno.HungUp(err) { // by a daemon that was killed: its socket waits for the next one
			err = r.openStream(ctx, b)
		}
		if r.node == r.s.c.Node || unknown || !errno.Is(err, errno.NotFound) {
			return err
		}
		r.s.pool.markLegacy(r.node) // a node of an earlier version
		return r.open(ctx, req)
	}
	var header []byte
	if len(b)-protocol.HeadSize <= maxHeader {
		header, b = b[protocol.HeadSize:], nil
	}
	if r.remote, err = r.s.c.Peers.OpenBulk(ctx, r.node, Bulk, header); err != nil {
		return err
	}
	return r.send(b)
}

// openStream connects to the role rexecd of the node, and sends what opens a command.
func (r *relay) openStream(ctx context.Context, opening []byte) (err error) {
	if r.node == r.s.c.Node {
		if r.remote, err = r.s.daemon.openDaemon(0); err != nil {
			return err
		}
		return r.send(opening)
	}
	for r.remote = r.s.pool.take(r.node); r.remote != nil; r.remote = r.s.pool.take(r.node) {
		if r.send(opening) == nil {
			r.expectAnswer()
			return nil
		} // it ended while nobody used it
	}
	if r.remote, err = r.s.c.Peers.OpenBulk(ctx, r.node, Streams, nil); err != nil {
		return err
	}
	return r.send(opening)
}

// expectAnswer ends a kept stream that does not answer soon, and the others to that node. The
// caller tries again then, and the command is not begun twice.
func (r *relay) expectAnswer() {
	stream := r.remote
	r.answer = time.AfterFunc(staleTimeout, func() {
		r.s.pool.forget(r.node)
		_ = stream.Close()
	})
}

func (r *relay) answered() {
	if r.answer != nil {
		r.answer.Stop()
	}
}

// send sends the first bytes of a stream.
func (r *relay) send(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	_ = r.remote.SetWriteDeadline(time.Now().Add(protocol.OpenTimeout))
	if _, err := r.remote.Write(b); err != nil {
		_ = r.remote.Close()
		return errno.New(errno.Unavailable, "", r.node, "%s: %w", r.name, err)
	}
	return r.remote.SetWriteDeadline(time.Time{})
}

// reopen tries openStream until the node answers, or is none of the cluster any more.
func (r *relay) reopen(ctx context.Context, opening []byte) (err error) {
	retrying, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(r.healthy, stop)()
	for range retry.Until(retrying, 20*time.Millisecond, time.Second) {
		octx, cancel := context.WithTimeout(ctx, protocol.OpenTimeout)
		err = r.openStream(octx, opening)
		cancel()
		if err == nil || errno.Is(err, errno.NotFound) {
			return err
		}
		if r.s.hasLeft(r.node) {
			return errno.New(errno.NotFound, "", r.node, "left the cluster while the command ran there")
		}
	}
	if poll.Closed(r.failed) {
		return r.failure.Err
	}
	return errno.New(errno.Unavailable, "", r.node, "%w", err)
}

// serve agrees to the call and relays until one side ends.
func (r *relay) serve(call *api.Call, agree func() (net.Conn, error)) error {
	r.waker = newWaker(call, r.failed)
	defer r.waker.close()
	defer r.answered()
	local, err := agree()
	if err != nil {
		r.sendClosed()
		_ = r.remote.Close()
		return err
	}
	r.run(local)
	if r.reusable && r.callerClosed.Load() {
		r.s.pool.put(r.node, r.remote)
	} else {
		_ = r.remote.Close()
	}
	return nil
}

// run moves frames until one side ends.
func (r *relay) run(local net.Conn) {
	var g sync.WaitGroup
	done := make(chan struct{})
	g.Go(func() { r.copyToCommand(local) })
	g.Go(func() {
		select {
		case <-r.failed:
			_ = r.remote.Close()
			_ = local.SetWriteDeadline(time.Now().Add(protocol.GraceTimeout))
		case <-done:
		}
	})
	r.copyToCaller(local, &g, done)
	close(done)
	switch pid := id.PID(r.identity.PID); {
	case pid == 0:
	case r.resultSent.Load():
		r.s.c.Places.Back(pid)
	default: // the caller was lost or cut off: it may come back
		r.s.watchSurrogate(pid)
	}
	g.Wait()
}

// forth moves frames to the command, and tells it when the caller has gone.
func (r *relay) copyToCommand(local net.Conn) {
	defer close(r.waker.unreadable)
	in := protocol.FrameReader{R: local}
	for {
		k, _, err := in.Next()
		if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
			_ = r.remote.Close()
			return // this relay ends, and not the caller
		}
		if err != nil {
			break
		}
		r.waker.received(k)
		if _, err := r.remote.Write(in.Whole()); err != nil && !r.resultSent.Load() {
			_ = r.remote.Close()
			return
		}
	}
	_ = r.remote.SetWriteDeadline(time.Now().Add(protocol.GraceTimeout))
	switch {
	case r.resultSent.Load() || r.migrated.Load():
	case r.forwarder && !r.closed.Load() && r.waker.exitsWithin(protocol.GraceTimeout): // the next role rexecd goes on
		_ = r.remote.Close()
		return
	case r.identity.PID == 0:
	case r.waker.exitsWithin(protocol.GraceTimeout):
		_, _ = r.remote.Write(r.ownFrame(protocol.KindKilled))
	case surrogate.Is(int(r.identity.PID)): // the role rexecd has ended, and the next one goes on
		_ = r.remote.Close()
		return
	}
	r.sendClosed()
}

// own is a frame that is not the caller's.
func (r *relay) ownFrame(k protocol.Kind, data ...byte) []byte {
	if r.resumable {
		k |= protocol.Loose
	}
	return protocol.Frame(k, data...)
}

// leave tells the command's side that the caller has closed.
func (r *relay) sendClosed() {
	if !r.resumable {
		_ = r.remote.Close()
		return
	}
	_ = r.remote.SetReadDeadline(time.Now().Add(protocol.CloseTimeout))
	r.closeMu.Lock() // after kindLeft the stream is the next command's
	defer r.closeMu.Unlock()
	if _, err := r.remote.Write(r.ownFrame(protocol.KindCallerClosed)); err == nil {
		r.callerClosed.Store(true)
	}
}

// back moves frames to the caller and tells it when the other node is lost.
func (r *relay) copyToCaller(local net.Conn, g *sync.WaitGroup, done <-chan struct{}) {
	in := protocol.FrameReader{R: r.remote}
	listening := true
	for {
		k, data, err := in.Next()
		r.answered()
		if err != nil || k == protocol.KindStreamFree {
			r.reusable = err == nil
			r.disconnectCaller(local, err)
			return
		}
		relatives := r.identity.Kin()
		if k == protocol.KindOpened {
			relatives = protocol.DecodeRelatives(data)
		}
		if k == protocol.KindPlaced && r.identity.PID != 0 || k == protocol.KindOpened && len(relatives) > 0 {
			if r.identity.PID != 0 {
				r.s.c.Places.Away(id.PID(r.identity.PID), r.node)
			}
			for _, pid := range relatives {
				g.Go(func() { r.watchRelative(pid, done) })
			}
		}
		if k == protocol.KindMigration && len(data) == binary.Size(migrationEvent{}) && data[0] >= eventMigrated {
			r.migrated.Store(true)
		}
		if k == protocol.KindClosed && len(data) == 0 {
			r.closed.Store(true)
		}
		if !listening {
			continue
		}
		r.waker.beforeSend(k)
		if _, err := local.Write(in.Whole()); err != nil {
			if !r.resumable {
				_ = r.remote.Close()
				_ = local.SetReadDeadline(time.Unix(1, 0))
				return
			}
			listening = false // its end is told by forth, and answered
		}
		if k == protocol.KindExit || k == protocol.KindError {
			r.resultSent.Store(true)
		}
	}
}

// lose ends the caller's side when that of the command has ended. A caller whose command
// goes on comes back.
func (r *relay) disconnectCaller(local net.Conn, err error) {
	if r.resultSent.Load() || r.reusable {
		_ = local.SetReadDeadline(time.Now().Add(protocol.CloseTimeout)) // the caller closes when it has read the last frame
		return
	}
	if !r.resumable || poll.Closed(r.failed) && !r.s.closing() {
		_ = local.SetWriteDeadline(time.Now().Add(protocol.CloseTimeout))
		r.waker.beforeSend(protocol.KindError)
		_, _ = local.Write(r.connectionError(err).Frame())
		_ = local.SetReadDeadline(time.Now().Add(protocol.CloseTimeout))
		return
	}
	_ = local.SetReadDeadline(time.Unix(1, 0))
}

// why explains the end of the connection to the other node.
func (r *relay) connectionError(err error) *Failure {
	if poll.Closed(r.failed) {
		e := *r.failure.Err
		e.Text += " (while " + r.name + " ran on node " + r.node.String() + ")"
		return &Failure{Status: r.failure.Status, Err: &e}
	}
	var e *errno.Error
	if errors.As(err, &e) {
		return protocol.Failf(e.Kind, r.node, "lost while %s ran there: %s", r.name, e.Text)
	}
	return protocol.Failf(errno.Unavailable, r.node, "the connection was lost while %s ran there", r.name)
}

// follow tells the other node when the process pid has ended, which has a stand-in
// there.
func (r *relay) watchRelative(pid int32, done <-chan struct{}) {
	if !poll.WaitExit(pid, done) {
		return
	}
	r.closeMu.Lock()
	defer r.closeMu.Unlock()
	if !r.callerClosed.Load() {
		_, _ = r.remote.Write(r.ownFrame(protocol.KindGone, binary.BigEndian.AppendUint32(nil, uint32(pid))...))
	}
}

// copyFrames moves whole frames from one connection to another.
func copyFrames(to io.Writer, from io.Reader) error {
	in := protocol.FrameReader{R: from}
	for {
		if _, _, err := in.Next(); err != nil {
			return err
		}
		if _, err := to.Write(in.Whole()); err != nil {
			return err
		}
	}
}
