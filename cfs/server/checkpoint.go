package server

import (
	"fmt"
	"maps"
	"slices"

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
	if s.recovering || s.Lost() {
		return nil
	}
	defer s.retireWriters()
	if len(applied) == 0 && !s.abandoned {
		return nil
	}
	s.stabilizing, s.unstable = s.unstable, map[rpc.Handle]id.Node{}
	abandoned := s.abandoned
	s.abandoned = false
	err := s.syncfs()
	if err == nil && len(applied) > 0 {
		for c, stamp := range applied {
			c.mark.Stable = stamp
			s.writeMark(c)
		}
		// All marks first: else one client might replay an old change over a new one that another has forgotten.
		err = s.syncfs()
	}
	if err != nil {
		s.abandoned = s.abandoned || abandoned
		for h := range s.stabilizing {
			s.unstable[h] = 0
		}
		s.config.Log.Warn("cannot sync changes to the disk", "op", "cfs", "export", s.config.Dir, "err", err)
		s.doubt(errno(err))
		s.failDisk(errno(err)) // the next syncfs may succeed without the data
		s.findFailures(slices.Collect(maps.Keys(s.unstable)))
		return fmt.Errorf("sync %s: %w", s.config.Dir, err)
	}
	s.stabilizing = nil
	for c, stamp := range applied {
		c.stable = stamp
		s.tell(c.node, &rpc.Reply{Kind: rpc.News, Count: s.syncFailure})
	}
	return nil
}

func (s *Server) syncfs() error {
	s.mu.Unlock()
	defer s.mu.Lock()
	return s.syncCopies(unix.Syncfs, s.files.root)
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
	flush := unix.Fsync
	if r.Flags&1 != 0 {
		flush = unix.Fdatasync
	}
	start := s.backgroundUnlessQuick
	if shared {
		start = s.background
	}
	start(l, r, func(reply *rpc.Reply) error {
		var err error
		if shared {
			err = s.checkpoint()
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if err == nil {
			err = s.flushFile(r.File, flush)
		}
		if s.reportFailure(l, r, reply); reply.Errno != 0 {
			return nil
		}
		if s.mappings.damaged(r.File) {
			return unix.EIO
		}
		s.reportInheritedLoss(r, reply)
		return err
	})
}

// sync answers Sync.
func (s *Server) sync(l *link, r *rpc.Request) {
	s.background(l, r, func(reply *rpc.Reply) error {
		if err := s.checkpoint(); err != nil {
			reply.Errno = errno(err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		reply.Count = s.syncFailure
		return nil
	})
}
