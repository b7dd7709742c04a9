package server

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/id"
)

// maxDeferred is the number of lock requests that may be deferred for one file.
const maxDeferred = 1 << 12

// unseenOpen is a file that a node has claimed as open after an eviction, and so without having taken a token. The
// holder of the write token may still be granting its locks (rpc.LocalLocks). The lock requests of other nodes are
// deferred until the server has all of those: when the holder has given up that token, or has made new claims.
type unseenOpen struct {
	writer   id.Node
	deferred []deferredLock
}

type deferredLock struct {
	link    *link
	request *rpc.Request
}

// noteUnseenOpens is called with the uses that a client claims, before they replace the known ones. During a recovery
// no client grants locks, and all will learn of these uses before they do.
func (s *Server) noteUnseenOpens(l *link, uses map[rpc.Handle]rpc.Use) {
	for h, use := range uses {
		if s.recovering || use&^l.uses[h]&rpc.Open == 0 || s.unseenOpens[h] != nil {
			continue
		}
		for node, mode := range s.tokens.Holders(h) {
			if c := s.sessions[node]; mode == token.Write && node != l.node && c.negotiated.Has(rpc.LocalLocks) {
				s.unseenOpens[h] = &unseenOpen{writer: node}
			}
		}
	}
}

// deferLock defers a SetLock or TestLock if necessary, and reports whether it has dealt with it.
func (s *Server) deferLock(l *link, r *rpc.Request) bool {
	u := s.unseenOpens[r.File]
	if u == nil || u.writer == l.node {
		return false
	}
	u.deferred = slices.DeleteFunc(u.deferred, func(d deferredLock) bool { return !d.link.current() })
	if len(u.deferred) >= maxDeferred {
		s.answer(l, r, &rpc.Reply{}, unix.ENOLCK)
		return true
	}
	r.Data = nil // it lies in the receive buffer
	u.deferred = append(u.deferred, deferredLock{l, r})
	s.dispatch(s.tokens.Demote(r.File, time.Now()))
	return true
}

// cancelDeferred removes the deferred request with a tag, and reports whether there was one.
func (s *Server) cancelDeferred(l *link, tag uint64) bool {
	for _, u := range s.unseenOpens {
		i := slices.IndexFunc(u.deferred, func(d deferredLock) bool { return d.link == l && d.request.Tag == tag })
		if i >= 0 {
			u.deferred = slices.Delete(u.deferred, i, i+1)
			return true
		}
	}
	return false
}

// resumeLocks handles the deferred requests for a file if the server now has all locks that a node has granted on it.
func (s *Server) resumeLocks(h rpc.Handle, writer id.Node) {
	u := s.unseenOpens[h]
	if u == nil || u.writer != writer {
		return
	}
	delete(s.unseenOpens, h)
	for _, d := range u.deferred {
		if d.link.current() { // otherwise the client repeats it
			s.lock(d.link, d.request)
			d.link.FlushSoon()
		}
	}
}

// resumeAllLocks is resumeLocks for all files.
func (s *Server) resumeAllLocks(writer id.Node) {
	for h := range s.unseenOpens {
		s.resumeLocks(h, writer)
	}
}
