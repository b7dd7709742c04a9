package server

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/id"
)

// checkpoint puts all changes so far on the disk, and lets their clients forget them.
func (s *Server) checkpoint() error {
	s.syncing.Lock()
	defer s.syncing.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	applied := map[*session]uint64{}
	for _, c := range s.sessions {
		if c.mark.Applied > c.stable {
			applied[c] = c.mark.Applied
		}
	}
	if s.recovering || s.Lost() || len(applied) == 0 {
		return nil
	}
	s.stabilizing, s.unstable = s.unstable, map[rpc.Handle]id.Node{}
	err := s.syncfs()
	if err == nil {
		for c, stamp := range applied {
			c.mark.Stable = stamp
			s.writeMark(c)
		}
		// All marks first: else one client might replay an old change over a new one that another has forgotten.
		err = s.syncfs()
	}
	if err != nil {
		for h := range s.stabilizing {
			s.unstable[h] = 0
		}
		s.config.Log.Warn("cannot sync changes to the disk", "op", "cfs", "export", s.config.Dir, "err", err)
		s.doubt(errno(err))
		return fmt.Errorf("sync %s: %w", s.config.Dir, err)
	}
	s.stabilizing = nil
	for c, stamp := range applied {
		c.stable = stamp
		s.tell(c.node, &rpc.Reply{Kind: rpc.News})
	}
	return nil
}

func (s *Server) syncfs() error {
	s.mu.Unlock()
	defer s.mu.Lock()
	return unix.Syncfs(s.files.root)
}

// changed notes that a node has an unstable change of a file.
func (s *Server) changed(h rpc.Handle, by id.Node) {
	if before, ok := s.unstable[h]; ok && before != by {
		by = 0
	}
	s.unstable[h] = by
}

// fsync answers Fsync. If another node has unstable changes of the file, it takes a checkpoint: should this node die
// with the server, those would be replayed over what it has synced.
func (s *Server) fsync(l *link, r *rpc.Request) {
	shared := false
	for _, changers := range [...]map[rpc.Handle]id.Node{s.unstable, s.stabilizing} {
		by, ok := changers[r.File]
		shared = shared || ok && by != l.node
	}
	s.background(l, r, func(*rpc.Reply) error {
		if shared {
			if err := s.checkpoint(); err != nil {
				return err
			}
		}
		return s.files.with(r.File, false, func(f *file) error {
			if r.Flags&1 != 0 {
				return unix.Fdatasync(f.fd)
			}
			return unix.Fsync(f.fd)
		})
	})
}
