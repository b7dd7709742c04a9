package server

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/id"
)

const (
	helloTime = time.Minute
	maxJobs   = 64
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

	dir           int // -1: none
	mark, written mark
	unmarked      bool   // that has failed
	done          uint64 // changes up to this stamp need not be carried out
	next          uint64 // in a recovery: the stamp that waits for its turn
	stable        uint64 // as it is told
	spares        int    // how many it has
	spareName     uint64 // of the last

	requests, read, wrote uint64
}

func newSession(node id.Node) *session {
	// The name of a spare inode is never used again: a change that is replayed may have it.
	return &session{node: node, dir: -1, working: &sync.Mutex{}, uses: map[rpc.Handle]rpc.Use{},
		spareName: rand.Uint64()}
}

// link is a connection of a session.
type link struct {
	*rpc.Conn
	*session
	claimed bool // Ready has come
	serving bool // and no recovery goes on
	claims  []rpc.Held
	// versions is the Offset of each Acquire that waits, by its tag.
	versions  map[uint64]uint64
	events    []rpc.Request // that are about to be sent
	gathering bool          // a timer will send them
	scratch   []byte
	jobs      sync.WaitGroup
	slots     chan struct{}
}

// current reports whether the session still goes by this connection.
func (l *link) current() bool { return l.link == l }

var errReplaced = errors.New("the connection was replaced, or its client evicted")

// Serve serves a connection of a node whose certificate was checked, until it ends, and closes it.
func (s *Server) Serve(node id.Node, conn net.Conn) error {
	_ = conn.SetReadDeadline(time.Now().Add(helloTime))
	l := &link{Conn: rpc.NewConn(conn), slots: make(chan struct{}, maxJobs), versions: map[uint64]uint64{}}
	defer l.Close()
	s.mu.Lock()
	ended := s.ended
	if !ended {
		s.serving.Add(1)
		defer s.serving.Done()
	}
	s.mu.Unlock()
	if ended {
		return nil
	}
	hello, _, err := receive(l, nil)
	if err == nil {
		_ = conn.SetReadDeadline(time.Time{})
		err = s.serve(l, node, hello)
	}
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, errReplaced) {
		return nil
	}
	return fmt.Errorf("CFS of %s for node %d: %w", s.config.Dir, node, err)
}

func receive(l *link, buf []byte) (*rpc.Request, []byte, error) {
	buf, err := l.Receive(buf)
	if err != nil {
		return nil, nil, err
	}
	r, err := rpc.DecodeRequest(buf)
	return r, buf, err
}

func (s *Server) serve(l *link, node id.Node, hello *rpc.Request) (err error) {
	if e := s.admit(l, node, hello); e != 0 {
		l.Queue((&rpc.Reply{Kind: rpc.Answer, Tag: hello.Tag, Errno: e}).Append(nil), nil)
		l.Flush()
		return fmt.Errorf("its session is refused: %w", e)
	}
	l.working.Lock()
	defer l.working.Unlock()
	defer l.jobs.Wait()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if l.current() {
			s.disconnect(l.session)
		} else {
			err = errReplaced
		}
	}()
	s.welcome(l, hello)
	var buf []byte
	for {
		if !l.More() || l.Full() {
			l.Flush()
		}
		var r *rpc.Request
		if r, buf, err = receive(l, buf); err != nil {
			return err
		}
		if err := s.work(l, r); err != nil {
			return err
		}
	}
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
		s.evict(old, "its node has begun anew")
		c = newSession(node)
		if old != nil {
			c.working = old.working
		}
		c.mark, s.sessions[node] = mark{Session: r.Offset, Boot: s.boot}, c
		if s.state >= 0 {
			var err error
			if c.dir, err = makeDir(s.state, node.String()); err != nil {
				s.config.Log.Warn("a session cannot be noted", "op", "cfs", "node", node, "err", err)
			}
		}
	}
	l.session, c.link = c, l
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
		s.unlocked(l, func(dir int) { _ = unix.Fsync(dir) }) // else it is evicted then
	}
	s.answer(l, r, &rpc.Reply{Entries: []rpc.Entry{{File: s.files.rootHandle}}, Count: s.boot}, nil)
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

// work works on a request. An error ends the connection.
func (s *Server) work(l *link, r *rpc.Request) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !l.current() {
		return errReplaced
	}
	l.requests++
	switch {
	case r.Op.Changes():
		return s.change(l, r)
	case l.serving:
		return s.question(l, r)
	case r.Op == rpc.Claim && len(l.claims) < maxClaims:
		l.claims = append(l.claims, r.Claims...)
		return nil
	case r.Op == rpc.Ready:
		return s.reclaim(l, r)
	}
	return rpc.ErrGarbled
}

// background answers a request that waits for the disk, while others go on. do runs without Server.mu.
func (s *Server) background(l *link, r *rpc.Request, do func(*rpc.Reply) error) {
	s.mu.Unlock()
	defer s.mu.Lock()
	l.slots <- struct{}{}
	l.jobs.Go(func() {
		defer func() { <-l.slots }()
		var reply rpc.Reply
		err := do(&reply)
		s.mu.Lock()
		s.answer(l, r, &reply, err)
		s.mu.Unlock()
		l.Flush()
		s.pool.Put(reply.Frame)
	})
}

// answer queues the answer to a request.
func (s *Server) answer(l *link, r *rpc.Request, reply *rpc.Reply, err error) {
	if err != nil {
		*reply = rpc.Reply{Errno: errno(err)}
	}
	reply.Kind, reply.Tag = rpc.Answer, r.Tag
	if r.Op.Changes() {
		reply.Kind = rpc.Done
	} else if r.Op == rpc.Read {
		l.read += uint64(len(reply.Data))
	}
	s.send(l, reply)
}

func (s *Server) send(l *link, reply *rpc.Reply) {
	reply.Clock, reply.Stable, reply.Credit = s.clock, l.stable, s.space.credit
	l.scratch = reply.Append(l.scratch[:0])
	l.Queue(l.scratch, reply.Data)
}

// tell sends to a node, if it is there; else it asks or is asked again when it is back.
func (s *Server) tell(node id.Node, reply *rpc.Reply) {
	if c := s.sessions[node]; c != nil && c.link != nil && c.link.serving {
		s.send(c.link, reply)
		c.link.FlushSoon()
	}
}

func errno(err error) unix.Errno {
	e := unix.EIO
	errors.As(err, &e)
	return e
}

// disconnect ends the connection of a session, which keeps what it holds.
func (s *Server) disconnect(c *session) {
	if c.link == nil {
		return
	}
	c.link.Abort()
	c.link, c.next = nil, 0
	s.locks.CancelAll(c.node)
	s.dispatch(s.tokens.Cancel(c.node, time.Now()))
	s.moved.Broadcast()
}

// leave answers Leave, once no server would wait for the client.
func (s *Server) leave(l *link, r *rpc.Request) {
	_ = unix.Fremovexattr(l.dir, markAttr)
	s.unlocked(l, func(dir int) { _ = unix.Fsync(dir) })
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
		s.config.Log.Warn("a client is evicted", "op", "cfs", "export", s.config.Dir, "node", c.node, "why", why)
	}
	s.disconnect(c)
	delete(s.sessions, c.node)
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
	s.wake(s.locks.Reclaim(c.node, nil))
	s.dispatch(s.tokens.Drop(c.node, time.Now()))
	s.history.prune(s.tokens.Busy)
	s.recovered()
}
