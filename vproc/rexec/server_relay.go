package rexec

import (
	"context"
	"encoding/binary"
	"errors"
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
	name      string // the command's name
	remote    net.Conn
	waker     *waker // continues a stopped caller
	s         *Server
	identity  proc.Place // the caller's identity, if it is a surrogate
	resumable bool       // the command outlives this relay, and the caller can reconnect
	retried   bool       // the command may have started already
	placed    bool       // a caller that reconnects has reported that the command has its PID

	locks      *lockWatch   // nil if the caller has no locks
	beforeSend func() error // if not nil, it must succeed before the request is sent; its result is constant

	forwarder bool        // the caller is an output forwarder
	peer      int         // its PID
	answer    *time.Timer // closes a pooled stream that does not reply; nil for a new stream

	// reconnecting is set until the command has answered a caller that reconnects. If the caller closes meanwhile, it
	// may only have abandoned this attempt.
	reconnecting atomic.Bool
	// starting is set until a new command has answered. It is owned by copyToCaller.
	starting bool
	// incarnations is api.ExecReply.Incarnations. Without it, the caller of a starting command must not repeat its
	// request after an outage, because the other node may have run and forgotten it.
	incarnations string

	closed       atomic.Bool  // all outputs are closed
	migrated     atomic.Bool  // the command has left node
	tracer       atomic.Int32 // the thread of rexecd that traced the surrogate at that time
	resultSent   atomic.Bool  // the command's result was sent to the caller
	closeMu      sync.Mutex   // held to set callerClosed, and by writers other than copyToCommand
	callerClosed atomic.Bool  // KindCallerClosed was sent
	reusable     bool         // the stream can carry another command; owned by copyToCaller
}

// hasLeft reports whether a node has left the cluster.
func (s *Server) hasLeft(n id.Node) bool { return s.c.Alive != nil && !s.c.Alive(n) }

// peer returns n, or 0 if n is this node.
func (s *Server) peer(n id.Node) id.Node {
	if n == s.c.Node {
		return 0
	}
	return n
}

// HandleResume serves the method api.ExecResume.
func (s *Server) HandleResume(ctx context.Context, call *api.Call, in api.ExecResumption) error {
	if len(in.Token) != protocol.TokenSize || in.Node != 0 && !in.Node.Valid() {
		return errno.New(errno.Invalid, "", 0, "invalid session token or node number")
	}
	if in.Node == 0 {
		in.Node = s.c.Node
	}
	r := &relay{s: s, node: in.Node, name: "the command", resumable: true, forwarder: in.Forwarder,
		peer: int(call.Peer.PID), failState: newFailState()}
	r.reconnecting.Store(true)
	switch pid := id.PID(call.Peer.PID); { // the caller may be the surrogate of a migrated process
	case in.Node == s.c.Node:
		s.c.Places.Returned(pid)
	case !in.Forwarder && (in.Placed || s.c.Places.Elsewhere(pid) != 0):
		r.placed = in.Placed
		s.locator.connecting(pid, in.Node)
	}
	if !in.Forwarder { // a forwarder's command has the original caller's identity
		if own, ok := proc.RelativesOf(call.Peer.PID); ok {
			r.identity = protocol.IdentityOf(call.Peer.PID, &own)
		}
	}
	if f := s.enter(ctx, r, s.peer(in.Node), &s.relays); f != nil {
		if f.Err.Kind == errno.Fenced { // older callers would give up
			f.Err.Kind = errno.Unavailable
		}
		return f.Err
	}
	defer s.leave(r, &s.relays)
	b, err := protocol.NewSession(call, in.Token)
	if in.Forwarder && in.Restarts {
		b, err = protocol.NodeSession(in.Token)
	}
	if err != nil {
		return errno.New(errno.Other, "", 0, "process %d: %w", call.Peer.PID, err)
	}
	if !in.Forwarder {
		r.locks = s.watchLocks(r.node, b)
		defer r.locks.end(false)
	}
	again := protocol.ResumeRequest{Session: b, UID: call.Peer.UID, Received: in.Received}
	if err := r.reopen(ctx, again.Frame()); err != nil {
		return err
	}
	return r.serve(call, func() (net.Conn, error) { return call.Upgrade(api.ExecReply{Lasting: true}) })
}

// open starts the command.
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
		unknown := r.s.hasLeft(r.node) // if so, NotFound refers to the node, not the stream kind
		err := r.openStream(ctx, b)
		if r.resumable && errno.HungUp(err) { // the daemon was killed; its successor will accept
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

// openStream connects to the node's rexecd and sends the first message.
func (r *relay) openStream(ctx context.Context, opening []byte) (err error) {
	if r.node == r.s.c.Node {
		if r.remote, err = r.s.daemon.openDaemon(0); err != nil {
			return err
		}
		return r.send(opening)
	}
	for r.remote = r.s.pool.take(r.node); r.remote != nil; r.remote = r.s.pool.take(r.node) {
		if err = r.send(opening); err == nil {
			r.expectAnswer()
			return nil
		} else if r.beforeSend != nil && r.beforeSend() != nil {
			return err
		} // otherwise the stream broke while idle
	}
	if r.remote, err = r.s.c.Peers.OpenBulk(ctx, r.node, Streams, nil); err != nil {
		return err
	}
	return r.send(opening)
}

// expectAnswer closes all pooled streams to the node unless this one replies soon. The caller then retries, and its
// token prevents a second start.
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
	if r.beforeSend != nil {
		if err := r.beforeSend(); err != nil {
			_ = r.remote.Close()
			return err
		}
	}
	if r.incarnations != "" && r.incarnations != r.s.incarnations(r.node) {
		_ = r.remote.Close()
		return errno.New(errno.Stale, "", r.node, "left the cluster while %s was starting", r.name)
	}
	_ = r.remote.SetWriteDeadline(time.Now().Add(protocol.OpenTimeout))
	if _, err := r.remote.Write(b); err != nil {
		_ = r.remote.Close()
		return errno.New(errno.Unavailable, "", r.node, "%s: %w", r.name, err)
	}
	return r.remote.SetWriteDeadline(time.Time{})
}

// reopen retries openStream until the node answers or leaves the cluster.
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

// serve accepts the call and relays until one side ends.
func (r *relay) serve(call *api.Call, agree func() (net.Conn, error)) error {
	r.waker = newWaker(call, r.failed)
	defer r.waker.close()
	defer r.answered()
	local, err := agree()
	if err != nil {
		if !r.reconnecting.Load() && !surrogate.Is(int(r.identity.PID)) { // otherwise the caller connects again
			if r.identity.PID != 0 && r.waker.exitsWithin(protocol.GraceTimeout) {
				_, _ = r.remote.Write(r.ownFrame(protocol.KindKilled))
			}
			r.sendClosed()
		}
		_ = r.remote.Close()
		return err
	}
	r.forwardLocks()
	r.run(local)
	_ = local.Close() // makes the caller reconnect; nothing else closes a hosted caller's connection
	if r.reusable && r.callerClosed.Load() {
		r.s.pool.put(r.node, r.remote)
	} else {
		_ = r.remote.Close()
	}
	return nil
}

// run copies frames until one side ends.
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
	if pid := id.PID(r.identity.PID); pid != 0 {
		if r.s.locator.disconnected(pid, r); r.resultSent.Load() {
			r.s.locator.forget(pid)
		} else { // the caller may reconnect
			r.s.watchSurrogate(pid)
		}
	}
	g.Wait()
}

// copyToCommand copies frames to the command, and notifies it when the caller is gone.
func (r *relay) copyToCommand(local net.Conn) {
	defer close(r.waker.unreadable)
	in := protocol.FrameReader{R: local}
	for {
		k, _, err := in.Next()
		if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
			_ = r.remote.Close()
			return // the relay is ending, not the caller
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
	case r.migrated.Load():
		// A dying thread loses its program before its descriptors (do_exit in kernel/exit.c).
		if surrogate.Is(int(r.identity.PID)) && proc.Program(int(r.tracer.Load())) == "" {
			_ = r.remote.Close() // the next rexecd may need the event
			return
		}
	case r.resultSent.Load():
		if surrogate.Is(int(r.identity.PID)) && !r.waker.exitsWithin(protocol.GraceTimeout) {
			r.resultSent.Store(false) // rexecd has exited without using the result, and the next one needs it
			_ = r.remote.Close()
			return
		}
	case r.reconnecting.Load() && !r.waker.exitsWithin(protocol.GraceTimeout):
		_ = r.remote.Close()
		return
	case r.forwarder && (!r.closed.Load() || proc.Program(r.peer) == "") && r.waker.exitsWithin(protocol.GraceTimeout):
		_ = r.remote.Close() // the next rexecd takes over, and needs the frames that this one has not read
		return
	case r.identity.PID == 0:
	case r.waker.exitsWithin(protocol.GraceTimeout):
		_, _ = r.remote.Write(r.ownFrame(protocol.KindKilled))
	case surrogate.Is(int(r.identity.PID)): // rexecd has exited, and the next one takes over
		_ = r.remote.Close()
		return
	}
	r.sendClosed()
}

// ownFrame encodes a frame that originates in the relay.
func (r *relay) ownFrame(k protocol.Kind, data ...byte) []byte {
	if r.resumable {
		k |= protocol.Loose
	}
	return protocol.Frame(k, data...)
}

// sendClosed tells the command's side that the caller has closed.
func (r *relay) sendClosed() {
	if !r.resumable {
		_ = r.remote.Close()
		return
	}
	_ = r.remote.SetReadDeadline(time.Now().Add(protocol.CloseTimeout))
	r.closeMu.Lock() // after KindCallerClosed, the stream belongs to the next command
	defer r.closeMu.Unlock()
	if _, err := r.remote.Write(r.ownFrame(protocol.KindCallerClosed)); err == nil {
		r.callerClosed.Store(true)
	}
}

// copyToCaller copies frames to the caller, and notifies it if the other node is lost.
func (r *relay) copyToCaller(local net.Conn, g *sync.WaitGroup, done <-chan struct{}) {
	in := protocol.FrameReader{R: r.remote}
	listening := true
	for {
		k, data, err := in.Next()
		r.answered()
		if k == protocol.KindError {
			err = r.temporaryRefusal(data)
		}
		if err != nil || k == protocol.KindStreamFree {
			r.reusable = err == nil
			r.disconnectCaller(local, err)
			return
		}
		relatives := r.identity.Kin()
		if k == protocol.KindOpened {
			relatives = protocol.DecodeRelatives(data)
		}
		if k == protocol.KindPlaced && r.identity.PID != 0 ||
			k == protocol.KindOpened && (r.placed || len(relatives) > 0) {
			if r.identity.PID != 0 {
				r.s.locator.connected(id.PID(r.identity.PID), r)
			}
			for _, pid := range relatives {
				g.Go(func() { r.watchRelative(pid, done) })
			}
		}
		if reportsCommit(k, data) {
			r.tracer.Store(int32(surrogate.Tracer(int(r.identity.PID))))
			r.migrated.Store(true)
		}
		if k == protocol.KindClosed && len(data) == 0 {
			r.closed.Store(true)
		}
		if !listening {
			continue
		}
		if k == protocol.KindExit || k == protocol.KindError {
			r.locks.end(!r.reconnecting.Load()) // the caller's parent may want the lock at once
		}
		r.waker.beforeSend(k)
		if _, err := local.Write(in.Whole()); err != nil {
			if !r.resumable {
				_ = r.remote.Close()
				_ = local.SetReadDeadline(time.Unix(1, 0))
				return
			}
			listening = false // copyToCommand reports the close; wait for the reply
		} else if k == protocol.KindOpened {
			r.reconnecting.Store(false)
			r.starting = false
		}
		if k == protocol.KindExit || k == protocol.KindError {
			r.resultSent.Store(true)
		}
	}
}

// disconnectCaller ends the caller's connection after the command's has ended. The caller reconnects if its command is
// still running.
func (r *relay) disconnectCaller(local net.Conn, err error) {
	if r.resultSent.Load() || r.reusable && (r.migrated.Load() || r.closed.Load()) {
		// the caller closes when it has read the last frame
		_ = local.SetReadDeadline(time.Now().Add(protocol.CloseTimeout))
		return
	}
	if !r.resumable || poll.Closed(r.failed) && !r.s.closing() &&
		(r.starting && r.incarnations == "" || !errors.Is(r.failure.Err, errSuspended)) {
		_ = local.SetWriteDeadline(time.Now().Add(protocol.CloseTimeout))
		r.waker.beforeSend(protocol.KindError)
		_, _ = local.Write(r.connectionError(err).Frame())
		_ = local.SetReadDeadline(time.Now().Add(protocol.CloseTimeout))
		return
	}
	_ = local.SetReadDeadline(time.Unix(1, 0))
}

// connectionError explains the end of the connection to the other node.
func (r *relay) connectionError(err error) *Failure {
	if poll.Closed(r.failed) {
		e := *r.failure.Err
		e.Text += " (while " + r.name + " ran on node " + r.node.String() + ")"
		return &Failure{Status: r.failure.Status, Err: &e}
	}
	if e, ok := errors.AsType[*errno.Error](err); ok {
		return protocol.Failf(e.Kind, r.node, "connection lost while %s ran there: %s", r.name, e.Text)
	}
	return protocol.Failf(errno.Unavailable, r.node, "the connection was lost while %s ran there", r.name)
}

// watchRelative sends KindGone when a process that has a placeholder on the other node exits.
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
