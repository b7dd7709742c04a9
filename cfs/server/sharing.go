package server

import "ssi/cfs/rpc"

// serveSharing handles the requests of rpc.Sharing. It reports whether r is one of them.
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
	default:
		return false
	}
	return true
}
