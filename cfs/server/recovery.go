package server

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

const maxClaims = 16 << 20

// awaitTurn waits, in a recovery, until no client can have a change that comes before this one.
func (s *Server) awaitTurn(l *link, stamp uint64) {
	l.next = stamp
	s.moved.Broadcast()
	for s.recovering && l.current() && !s.first(l.session) {
		s.moved.Wait()
	}
}

func (s *Server) first(c *session) bool {
	for _, o := range s.sessions {
		if !o.ready && (o.next < c.next || o.next == c.next && o.node < c.node) {
			return false
		}
	}
	return true
}

// reclaim answers Ready: what the client has claimed replaces what it was known to hold.
func (s *Server) reclaim(l *link, r *rpc.Request) error {
	s.writeMark(l.session)
	tokens, locks := map[rpc.Handle]token.Mode{}, map[rpc.Handle][]lock.Lock{}
	uses := map[rpc.Handle]rpc.Use{}
	for _, h := range l.claims {
		h.Lock.Node = l.node
		switch {
		case h.Token > token.Write || !validLock(h.Lock):
			return rpc.ErrGarbled
		case !s.files.signed(h.File): // of an export that keeps no key
		case h.Lock.Type != lock.Unlock:
			locks[h.File] = append(locks[h.File], h.Lock)
		default:
			if h.Token != token.None {
				tokens[h.File] = h.Token
			}
			if h.Use != 0 {
				uses[h.File] = h.Use
			}
		}
	}
	events, ok := s.tokens.Reclaim(l.node, tokens, time.Now())
	if !ok {
		s.evict(l.session, "it claims a token or lock that another client holds")
		return errReplaced
	}
	s.noteUnseenOpens(l, uses)
	l.claims, l.uses, l.ready, l.claimed, l.serving = nil, uses, true, true, !s.recovering
	s.wake(s.locks.Reclaim(l.node, locks))
	s.resumeAllLocks(l.node)
	s.dropSpares(l.session)
	s.readmit(l.session)
	for s.recovered(); s.recovering && l.current(); {
		s.moved.Wait()
	}
	if !l.current() {
		return errReplaced
	}
	s.answer(l, r, &rpc.Reply{Count: s.syncFailure}, nil)
	s.dispatch(events)
	return nil
}

// recovered ends the recovery, if nobody is waited for any more.
func (s *Server) recovered() {
	if !s.recovering {
		return
	}
	s.moved.Broadcast()
	for _, c := range s.sessions {
		if !c.ready {
			return
		}
	}
	s.recovering = false
	s.resumeFailures()
	for _, c := range s.sessions {
		c.mark.Boot = s.boot
		s.writeMark(c)
		if c.link != nil {
			c.link.serving = c.link.claimed // all at once: the first to ask may need a token of the last
		}
	}
	// Else what was replayed would never reach the disk of servers that each die before their first checkpoint.
	s.serving.Go(func() { _ = s.checkpoint() }) // it has logged
}

// repeat is the answer to a change that was carried out before.
func (m *mark) repeat(r *rpc.Request) (count uint64, e unix.Errno) {
	switch {
	case r.Tag == m.Failed:
		return uint64(m.Count), unix.Errno(m.Errno)
	case r.Tag <= m.FailedBefore:
		return 0, rpc.Forgotten
	}
	return uint64(len(r.Data)), 0
}
