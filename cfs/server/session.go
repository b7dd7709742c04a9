package server

import (
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/id"
)

// session is a client, over all its connections.
type session struct {
	node id.Node
	// working is held by the Serve that works for it, so that no change of an old connection is late.
	working *sync.Mutex
	link    *link // nil: it is away
	ready   bool  // it has claimed from this server
	uses    map[rpc.Handle]rpc.Use
	waited  time.Time // when it was last seen to wait for the server

	negotiated   rpc.Features // on its last connection
	disconnected time.Time    // when that ended

	dir           int // -1: none
	mark, written mark
	unmarked      bool   // that has failed
	done          uint64 // changes up to this stamp need not be carried out
	next          uint64 // in a recovery: the stamp that waits for its turn
	stable        uint64 // as it is told

	spares    map[string]rpc.Entry // by name, those that this server has made
	reserving int                  // so many more are being made
	spareName uint64               // of the last

	writerState

	requests, read, wrote uint64
}

func newSession(node id.Node) *session {
	// The name of a spare inode is never used again: a change that is replayed may have it.
	return &session{node: node, dir: -1, working: &sync.Mutex{}, uses: map[rpc.Handle]rpc.Use{},
		spares: map[string]rpc.Entry{}, spareName: rand.Uint64()}
}

// admit makes l the connection of its session.
func (s *Server) admit(l *link, node id.Node, r *rpc.Request) unix.Errno {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.sessions[node]
	switch {
	case r.Op != rpc.Hello || r.Length != rpc.Version || !node.Valid():
		return unix.EPROTO
	case s.ended:
		return unix.EAGAIN
	case c != nil && c.mark.Session == r.Offset:
		s.disconnect(c)
	case r.Flags&rpc.Resume != 0:
		return unix.ESTALE
	default:
		old := c
		s.evict(old, "its node has started a new session")
		c = newSession(node)
		if old != nil {
			c.working = old.working
		}
		c.mark, s.sessions[node] = mark{Session: r.Offset, Boot: s.boot}, c
		if s.state >= 0 {
			var err error
			if c.dir, err = makeDir(s.state, node.String()); err != nil {
				s.config.Log.Warn("cannot record a session on the disk", "op", "cfs", "node", node, "err", err)
			}
		}
	}
	l.session, c.link = c, l
	l.features = rpc.Features(r.Mode) & rpc.Supported
	if c.negotiated = l.features; !l.features.Has(rpc.Losses) { // after a downgrade, no EndChanges would come
		c.writerState = writerState{}
	}
	return 0
}

// welcome answers Hello, once the session would outlast a power cut.
func (s *Server) welcome(l *link, r *rpc.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !l.current() {
		return
	}
	s.writeMark(l.session)
	if r.Flags&rpc.Resume == 0 {
		s.unlocked(l, func(dir int) { _ = s.syncCopies(unix.Fsync, dir) }) // else it is evicted then
	}
	root := rpc.Entry{File: s.files.rootHandle, Next: uint64(l.features),
		Attr: rpc.Attr{Ino: uint64(s.instance), Version: s.syncFailure}}
	s.answer(l, r, &rpc.Reply{Entries: []rpc.Entry{root}, Count: s.boot}, nil)
}

// unlocked calls f without Server.mu, with the directory of a session that has one.
func (s *Server) unlocked(l *link, f func(dir int)) {
	dir, err := unix.FcntlInt(uintptr(l.dir), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return
	}
	s.mu.Unlock()
	defer s.mu.Lock()
	defer closeFD(dir)
	f(dir)
}

// disconnect ends the connection of a session, which keeps what it holds.
func (s *Server) disconnect(c *session) {
	if c.link == nil {
		return
	}
	c.link.Abort()
	c.link, c.next, c.disconnected = nil, 0, time.Now()
	s.locks.CancelAll(c.node)
	s.dispatch(s.tokens.Cancel(c.node, time.Now()))
	s.moved.Broadcast()
}

// leave answers Leave, once no server would wait for the client.
func (s *Server) leave(l *link, r *rpc.Request) {
	_ = unix.Fremovexattr(l.dir, markAttr)
	s.unlocked(l, func(dir int) { _ = s.syncCopies(unix.Fsync, dir) })
	s.answer(l, r, &rpc.Reply{}, nil)
	s.mu.Unlock()
	l.Flush()
	s.mu.Lock()
	if l.current() {
		s.evict(l.session, "")
	}
}

// evict ends a session, if there is one. Without a reason it has asked for that.
func (s *Server) evict(c *session, why string) {
	if c == nil {
		return
	}
	if why != "" {
		s.config.Log.Warn("client evicted", "op", "cfs", "export", s.config.Dir, "node", c.node, "why", why)
	}
	s.disconnect(c)
	delete(s.sessions, c.node)
	s.abandoned = true
	if c.dir >= 0 {
		_ = unix.Fremovexattr(c.dir, markAttr) // else the next server waits for it, or finds its claims taken
		s.dropSpares(c)
		dir := c.dir
		c.dir = -1
		s.serving.Go(func() {
			_ = unix.Fsync(dir)
			closeFD(dir)
		})
	}
	s.evicted[c.node] = true
	for h, f := range s.failures {
		if f.due[c.node] {
			s.storeFailure(h, f)
		}
	}
	s.loseMappings(c)
	s.endWriter(c, why != "")
	s.wake(s.locks.Reclaim(c.node, nil))
	s.resumeAllLocks(c.node)
	s.dispatch(s.tokens.Drop(c.node, time.Now()))
	s.history.prune(s.tokens.Busy)
	s.recovered()
}
