package rexec

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"ssi/internal/id"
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

// mayHaveLocks returns false if a process certainly has no locks, or its PID is unknown.
func mayHaveLocks(pid int32) bool { return pid != 0 && len(lockCandidates(int(pid))) > 0 }

// watchLocks returns nil if a caller certainly has no locks.
func (s *Server) watchLocks(node id.Node, session protocol.Session) *lockWatch {
	if !mayHaveLocks(session.Caller) {
		return nil
	}
	conn, err := s.daemon.dial(protocol.ConnLocks, node)
	if err != nil {
		return &lockWatch{err: err, ended: true}
	}
	_, _ = conn.Write(protocol.Frame(protocol.KindLocks, wire.Append(nil, session)...)) // the read fails too
	return &lockWatch{session: session, conn: conn.(*net.UnixConn), in: protocol.FrameReader{R: conn}}
}

// addLocks starts the watch and adds the caller's locks to the request that starts its command.
func (r *relay) addLocks(req *protocol.Request, mayHaveLocks bool) (err error) {
	if !mayHaveLocks {
		return nil
	}
	for range startTries { // the successor of a killed rexecd answers
		r.locks = r.s.watchLocks(r.node, req.Session)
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
	case err == nil && k == protocol.KindError && len(data) == 1:
		err = errTooManyLocks
	case errors.Is(err, io.EOF):
		err = errors.New("the caller or rexecd has exited, or a lock was lost")
	}
	w.end(false) // without an error, there are no locks, or an older rexecd has refused
	return err
}

// end makes rexecd close its descriptors. It waits only briefly, because a late release does no harm. Unless the
// command has exited or was never requested, rexecd keeps those that it has pinned.
func (w *lockWatch) end(exited bool) {
	if w == nil || w.ended {
		return
	}
	if w.ended = true; exited {
		_, _ = w.conn.Write([]byte{1})
	}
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
