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
		s.grown(l, r)
	case rpc.SizeSet:
		s.sizeSet(l, r.Offset)
	case rpc.MarkDirty:
		s.markDirty(l, r)
	case rpc.MarkClean:
		s.markClean(l, r.File)
	case rpc.Reopen:
		s.reopen(l, r)
	case rpc.Locate:
		steps, err := s.locate(r.File)
		s.answer(l, r, &rpc.Reply{Entries: steps}, err)
	case rpc.SetLock:
		if r.Lock.Type == lock.Unlock || !s.mappings.damaged(r.File) {
			return false
		}
		s.answer(l, r, &rpc.Reply{}, unix.EIO)
	default:
		return false
	}
	return true
}
