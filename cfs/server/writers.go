package server

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/id"
)

// writerState tells which changes may be lost if the node of a session dies. See docs/decisions/0075-dead-writers.md.
type writerState struct {
	changing bool         // between rpc.BeginChanges and rpc.EndChanges
	buffered []rpc.Handle // the files of the last rpc.EndChanges
	heard    time.Time    // when the last request arrived
}

func (w *writerState) mayHaveUnsent() bool { return w.changing || len(w.buffered) > 0 }

// writerSet holds the nodes that may have changes which are not on the disk. It is stored in the syncSlot.
type writerSet [id.MaxNode/8 + 1]byte

// endedSessions is the member of a writerSet that stands for all sessions that have ended.
const endedSessions id.Node = 0

func (w *writerSet) has(n id.Node) bool { return w[n/8]&(1<<(n%8)) != 0 }
func (w *writerSet) add(n id.Node)      { w[n/8] |= 1 << (n % 8) }
func (w *writerSet) remove(n id.Node)   { w[n/8] &^= 1 << (n % 8) }

// setWriters replaces Server.writers. The caller must then call syncSlots.
func (s *Server) setWriters(w writerSet) {
	if w != s.writers {
		s.writers = w
		s.storeHeader()
		s.slots.urgent++
	}
}

// loadWriters takes over the writers of the previous server, after its sessions.
func (s *Server) loadWriters(header storedHeader) {
	for node := range id.MaxNode + 1 {
		switch c := s.sessions[node]; {
		case !header.Writers.has(node):
		case c != nil:
			c.changing = true
			s.writers.add(node)
		default:
			s.writers.add(endedSessions)
		}
	}
	s.slots.urgent++ // the previous server may have been killed before its syncSlots
	if s.writers.has(endedSessions) && header.Boot != s.boot {
		s.inheritLoss()
	}
}

// beginChanges answers BeginChanges.
func (s *Server) beginChanges(l *link, r *rpc.Request) {
	w := s.writers
	w.add(l.node)
	s.setWriters(w)
	if l.changing = true; s.slots.synced == s.slots.urgent {
		s.answer(l, r, &rpc.Reply{}, nil)
		return
	}
	s.background(l, r, func(*rpc.Reply) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.syncSlots()
		return nil
	})
}

// retireWriters removes the writers whose changes are all on the disk. It is called with Server.syncing, so that
// Server.abandoned is accurate. It releases Server.mu.
func (s *Server) retireWriters() {
	w := s.writers
	if !s.abandoned {
		w.remove(endedSessions)
	}
	for _, c := range s.sessions {
		if !c.mayHaveUnsent() && c.mark.Applied <= c.stable {
			w.remove(c.node)
		}
	}
	s.setWriters(w)
	s.syncSlots()
}

// endWriter records what may be lost with a session that has ended. It is called after loseMappings and before the
// tokens are dropped.
func (s *Server) endWriter(c *session, died bool) {
	w := s.writers
	if !w.has(c.node) {
		return
	}
	if died && !c.ready { // only the previous server knew its tokens
		s.inheritLoss()
	} else if died && s.suspectFiles(c) {
		s.failSyncs()
		s.config.Log.Warn("unsent changes may be lost", "op", "cfs", "export", s.config.Dir, "node", c.node)
	}
	if w.remove(c.node); c.mark.Applied > c.stable {
		w.add(endedSessions)
	}
	s.setWriters(w)
	s.serving.Go(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.syncSlots()
	})
}

// suspectFiles records the files to which a dead node may have had unsent changes, and reports whether there are any.
func (s *Server) suspectFiles(c *session) (found bool) {
	files := c.buffered
	if c.changing {
		files = s.tokens.Written()
	}
	defer s.batchSlots()()
	for _, h := range files {
		switch f := s.failures[h]; {
		case s.tokens.Held(c.node, h) != token.Write:
			continue
		case s.uses(h, c)&rpc.Open != 0: // each call has waited for the server
			found = found || s.mappings.damaged(h)
			continue
		case f == nil || f.suspected() || f.due != nil && !s.dueToSession(f):
			s.setFailure(h, unix.EIO, rpc.SuspectedLossID(c.heard))
		default: // a suspected loss would hide it from writers
			s.setFailure(h, f.errno, rpc.NewLossID())
		}
		found = true
	}
	return found
}

// inheritLoss is failSyncs for a loss that precedes this server, and thus the mounts that it was the first to serve.
func (s *Server) inheritLoss() {
	s.config.Log.Warn("unsynced changes of a dead node may be lost", "op", "cfs", "export", s.config.Dir)
	s.inheritedAt = s.started.UnixNano()
	if s.syncsFailed { // the new ID also stands for a later loss
		s.failSyncs()
		return
	}
	s.syncFailure = rpc.InheritedLossID(s.instance)
	s.storeHeader()
}

// reportInheritedLoss puts rpc.Unverified into the reply to Fsync, if it applies.
func (s *Server) reportInheritedLoss(r *rpc.Request, reply *rpc.Reply) {
	at := time.Unix(0, s.inheritedAt)
	if s.inheritedAt == 0 || r.Atime.IsZero() || r.Atime.After(at) || r.Offset == rpc.SuspectedLossID(at) {
		return
	}
	if e, err := s.describe(r.File, nil); err == nil && e.Attr.Ctime.Before(at) {
		reply.Errno, reply.Count = rpc.Unverified, rpc.SuspectedLossID(at)
	}
}

// clearSuspicion ends the suspected loss of a file whose contents a change has discarded.
func (s *Server) clearSuspicion(r *rpc.Request) {
	if r.Op != rpc.Setattr || r.Flags&rpc.SetSize == 0 || r.Length > 0 {
		return
	}
	if f := s.failures[r.File]; f != nil && f.suspected() {
		s.dropFailure(r.File)
	}
}
