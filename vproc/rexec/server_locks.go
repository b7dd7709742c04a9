package rexec

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/retry"
	"ssi/internal/wire"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// lockWatch is a relay's connection to callerHost.watchLocks. The node daemon must not use a caller's files itself,
// because their file system may be waiting for it.
type lockWatch struct {
	session protocol.Session
	conn    *net.UnixConn
	in      protocol.FrameReader
	err     error // why conn is nil
	ended   bool
	listed  bool // rexecd has sent KindLocks
	reader  sync.WaitGroup
}

// watchLocks returns nil if a caller certainly has no locks.
func (s *Server) watchLocks(session protocol.Session) *lockWatch {
	if session.Caller == 0 || len(lockCandidates(int(session.Caller))) == 0 {
		return nil
	}
	conn, err := s.daemon.dial(protocol.ConnLocks, 0)
	if err != nil {
		return &lockWatch{err: err, ended: true}
	}
	_, _ = conn.Write(protocol.Frame(protocol.KindLocks, wire.Append(nil, session)...)) // the read fails too
	return &lockWatch{session: session, conn: conn.(*net.UnixConn), in: protocol.FrameReader{R: conn}}
}

// addLocks starts the watch and adds the caller's locks to the request that starts its command.
func (r *relay) addLocks(req *protocol.Request) (err error) {
	for range startTries { // the successor of a killed rexecd answers
		r.locks = r.s.watchLocks(req.Session)
		if err = r.locks.addTo(req); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	return err
}

// addTo waits for the first list.
func (w *lockWatch) addTo(req *protocol.Request) error {
	if w == nil {
		return nil
	} else if w.err != nil {
		return w.err
	}
	_ = w.conn.SetReadDeadline(time.Now().Add(protocol.OpenTimeout))
	k, data, err := w.in.Next()
	switch {
	case err == nil && k == protocol.KindLocks:
		req.Locks, w.listed = string(data), true
		return w.conn.SetReadDeadline(time.Time{})
	case errors.Is(err, io.EOF):
		err = errors.New("the caller or rexecd has exited, or a lock was lost")
	}
	w.end() // without an error, there are no locks, or an older rexecd has refused
	return err
}

// end makes rexecd close its descriptors. It waits only briefly, because a late release does no harm.
func (w *lockWatch) end() {
	if w == nil || w.ended {
		return
	}
	w.ended = true
	_ = w.conn.CloseWrite()
	_ = w.conn.SetReadDeadline(time.Now().Add(protocol.GraceTimeout))
	w.reader.Wait()
	_ = w.conn.Close()
}

// forwardLocks passes changes of the caller's locks to the command, until lockWatch.end.
func (r *relay) forwardLocks() {
	if r.locks == nil || r.locks.ended {
		return
	}
	remote := r.remote
	r.locks.reader.Go(func() {
		for {
			k, data, err := r.locks.in.Next()
			if errors.Is(err, io.EOF) && r.locks.listed && r.resumable && !surrogate.Is(int(r.locks.session.Caller)) {
				r.reconnectCaller(remote) // rexecd has exited, and the next relay starts a new watch
			}
			if err != nil || k == protocol.KindError {
				return
			}
			r.locks.listed = k == protocol.KindLocks
			r.closeMu.Lock()
			if r.resumable && !r.callerClosed.Load() {
				_, _ = remote.Write(r.ownFrame(protocol.KindLocks, data...)) // the next relay repeats it
			}
			r.closeMu.Unlock()
		}
	})
}

// reconnectCaller ends the relay, unless its caller has finished.
func (r *relay) reconnectCaller(remote net.Conn) {
	r.closeMu.Lock()
	defer r.closeMu.Unlock()
	if !r.callerClosed.Load() && !r.resultSent.Load() {
		_ = remote.Close()
	}
}

// releaseLocks ends the watch after the relay. If the caller is gone, it first waits for the end of the command.
func (r *relay) releaseLocks() {
	w := r.locks
	if w == nil || w.ended {
		return
	}
	defer w.end()
	if !r.resumable || !r.callerClosed.Load() && protocol.CallerState(w.session) != protocol.CallerGone {
		return
	}
	query := protocol.ResumeRequest{Session: protocol.Session{Token: endToken(w.session.Token)}}.Frame()
	for range retry.Until(r.healthy, time.Millisecond, time.Second) {
		if r.migrated.Load() || r.s.hasLeft(r.node) && r.node != r.s.c.Node || r.commandEnded(query) {
			return
		}
	}
}

// commandEnded sends the query that commandRunner.awaitLockHolder delays, and reports whether it was answered.
func (r *relay) commandEnded(query []byte) bool {
	ctx, cancel := context.WithTimeout(r.healthy, protocol.OpenTimeout)
	defer cancel()
	if r.openStream(ctx, query) != nil {
		return false
	}
	r.answered()
	conn := r.remote
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	k, data, err := (&protocol.FrameReader{R: conn}).Next()
	if err != nil || k != protocol.KindError {
		return false
	}
	f, err := protocol.DecodeFailure(data)
	return err == nil && errno.Is(f, errno.NotFound)
}
