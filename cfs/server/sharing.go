package server

import (
	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
)

// serveSharing handles the requests of rpc.Sharing, and refuses locks on damaged files. It reports whether it has
// handled r.
func (s *Server) serveSharing(l *link, r *rpc.Request) bool {
	switch r.Op {
	case rpc.Grown:
		s.broadcast(l, r, rpc.Open)
	case rpc.Reowned:
		s.broadcast(l, r, rpc.Known)
	case rpc.FindOwner:
		s.broadcast(l, r, 0)
	case rpc.Acknowledge:
		s.acknowledge(l, r)
	case rpc.MarkDirty:
		s.markDirty(l, r)
	case rpc.MarkClean:
		s.markClean(l, r.File)
	case rpc.RevokeOpens:
		s.revokeOpens(l, r)
	case rpc.Reopen:
		s.reopen(l, r)
	case rpc.Locate:
		steps, err := s.locate(r.File)
		s.answer(l, r, &rpc.Reply{Entries: steps}, err)
	case rpc.SetLock:
		if r.Lock.Type == lock.Unlock || !s.mappings.damaged(r.File) {
			return false
		}
		s.refuseLock(l, r)
	default:
		return false
	}
	return true
}

// refuseLock fails a SetLock on a damaged file. As in Linux, a flock(2) conversion that fails drops the old lock.
func (s *Server) refuseLock(l *link, r *rpc.Request) {
	s.answer(l, r, &rpc.Reply{}, unix.EIO)
	if !r.Lock.Flock || r.Flags&rpc.Inherit != 0 {
		return
	}
	for _, held := range s.locks.Locks(r.File) {
		if held.Flock && held.Node == l.node && held.Owner == r.Lock.Owner && held.Type != r.Lock.Type {
			held.Type = lock.Unlock
			woken, _ := s.locks.Set(r.File, held) // releasing a whole lock cannot fail
			s.wake(woken)
			return
		}
	}
}
