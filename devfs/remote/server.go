package remote

import (
	"context"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

const (
	maxSessions, maxOfUser = 1024, 256
	maxThreads             = 1536
	// maxWaiting is large enough for every request of every session to wait for a thread.
	maxWaiting = 2 * maxSessions * maxCalls
	// orphanTime is longer than the role of the other node takes to start anew.
	orphanTime = 3 * time.Minute
	helloTime  = 30 * time.Second
)

// Nodes is the way to the others: iod.Host.
type Nodes interface {
	Call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error
	Open(ctx context.Context, n id.Node, name string, header []byte) (ics.Stream, error)
	Life(n id.Node) context.Context
}

// Config is what a Server needs.
type Config struct {
	Dev, Sys string // "/dev", "/sys"
	Nodes    Nodes
	Shelf    *keeper.Shelf
	Wait     func() time.Duration // how long others are to wait for this node when it has died
	Log      *slog.Logger
	// FencedSince, if set, is iod.Host.FencedSince. Sessions do not expire during an outage.
	FencedSince func(time.Time) bool
	// Sections, if set, has the calls into character devices, whose results an exit would lose.
	Sections *iod.Sections
}

// Server has the devices of this node open for others.
type Server struct {
	c       Config
	buffers Buffers
	threads *rate.Semaphore
	users   rate.Quota
	running chan struct{} // closed when ctx is set
	ctx     context.Context
	wg      sync.WaitGroup

	mu       sync.Mutex
	sessions map[key]*session
}

type key struct {
	node    id.Node
	session uint64
}

// NewServer makes one.
func NewServer(c Config) *Server {
	if c.Sections == nil {
		c.Sections = new(iod.Sections)
	}
	return &Server{c: c, threads: rate.NewSemaphore(maxThreads, maxWaiting), running: make(chan struct{}),
		sessions: map[key]*session{}}
}

// Register has it answer the other nodes.
func (s *Server) Register(t *ics.Transport) {
	t.Handle(methodList, ics.Unary(s.list))
	t.HandleBulk(streamOpen, func(_ context.Context, from ics.Remote, _ []byte, c ics.Stream) {
		s.serve(from.Node, c)
	})
}

// Adopt takes a session that an earlier life has left on its shelf, before Run.
func (s *Server) Adopt(set []*os.File) {
	record, files := Unpack(set)
	x := s.newSession()
	err := proto.Unmarshal(record, x.state)
	old := s.sessions[x.key()]
	if err == nil && old != nil && len(old.files) >= len(files) { // killed in Admit
		CloseAll(files)
		return
	} else if old != nil {
		old.end()
	}
	if err == nil {
		err = x.begin(files)
	} else {
		CloseAll(files)
	}
	if err != nil {
		s.c.Log.Warn("a device that another node had open is lost", "op", "devfs", "err", err)
		return
	}
	s.sessions[x.key()] = x
}

// Run serves until ctx ends. The devices stay open.
func (s *Server) Run(ctx context.Context) {
	s.ctx = ctx
	s.mu.Lock()
	for _, x := range s.sessions {
		s.watch(x)
	}
	s.mu.Unlock()
	close(s.running)
	<-ctx.Done()
	s.mu.Lock() // no session begins any more
	defer s.wg.Wait()
	defer s.mu.Unlock()
}

// addUsers tells in a deep listing of /dev which nodes have which devices open.
func (s *Server) addUsers(l *Listing) {
	users := map[string][]uint32{}
	s.mu.Lock()
	for k, x := range s.sessions {
		if path := x.path.Load(); path != nil {
			users[*path] = append(users[*path], uint32(k.node))
		}
	}
	s.mu.Unlock()
	for _, e := range l.Entries {
		slices.Sort(users[e.Name])
		e.Users = slices.Compact(users[e.Name])
	}
}

// watch ends a session when its node has died or forgotten it.
func (s *Server) watch(x *session) {
	life := s.c.Nodes.Life(id.Node(x.state.Node))
	s.wg.Go(func() {
		defer x.orphan.Stop()
		if !x.awaitExpiry(life) {
			return
		}
		x.evict(nil)
		defer x.turn.Unlock()
		x.end()
	})
}

// serve serves a stream to its end.
func (s *Server) serve(from id.Node, conn net.Conn) {
	defer func() { _ = conn.Close() }()
	<-s.running
	var o Open
	_ = conn.SetReadDeadline(time.Now().Add(helloTime)) // else the read fails
	if readHello(conn, &o) != nil || conn.SetReadDeadline(time.Time{}) != nil {
		return
	}
	out := &sender{Conn: conn}
	x, err := s.find(from, &o, conn)
	if err != nil {
		if s.ctx.Err() == nil {
			out.send(head{Op: opHello}, encode(&Opened{Errno: uint32(sys.Errno(err))}))
		}
		return
	}
	defer x.turn.Unlock()
	x.orphan.Stop()
	defer x.orphan.Reset(orphanTime)
	out.send(head{Op: opHello}, encode(x.state.Opened))
	x.serve(out)
}

// find returns the session, or a new one, with its turn.
func (s *Server) find(from id.Node, o *Open, conn net.Conn) (*session, error) {
	k := key{from, o.Session}
	s.mu.Lock()
	x := s.sessions[k]
	if x != nil {
		s.mu.Unlock()
		if x.evict(conn); !x.over() {
			return x, nil
		}
		x.turn.Unlock()
		return s.find(from, o, conn)
	}
	if o.Before != nil && o.Before.Wait == 0 || s.ctx.Err() != nil {
		s.mu.Unlock()
		return nil, unix.ESTALE
	}
	x = s.newSession()
	x.state.Node, x.state.Open, s.sessions[k] = uint32(from), o, x
	x.evict(conn)
	s.watch(x)
	s.mu.Unlock()
	if err := x.open(); err != nil {
		x.end()
		x.turn.Unlock()
		return nil, err
	}
	return x, nil
}

// inDriver calls f, which may keep its thread for long. It waits while the user's share of the threads is in use.
func (s *Server) inDriver(ctx context.Context, uid uint32, f func() error) error {
	if s.threads.Acquire(ctx, uid) != nil {
		return unix.EINTR
	}
	defer s.threads.Release(uid)
	return f()
}

// as calls f in the name of a caller. When ctx ends, its system call is interrupted.
func (s *Server) as(ctx context.Context, c *Caller, f func() error) error {
	if c == nil {
		return unix.EPERM
	}
	return s.inDriver(ctx, c.User, func() error {
		return sys.Acting(sys.Credentials{UID: c.User, GID: c.Group, Groups: c.Groups}, c.Capabilities, func() error {
			var t sys.Thread
			defer t.Enter()()
			defer context.AfterFunc(ctx, func() { t.Interrupt(func() bool { return false }) })()
			return f()
		})
	})
}

// InUse reports whether another node has a device open.
func (s *Server) InUse() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.sessions) > 0
}
