package rexec

import (
	"log/slog"
	"os"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/vproc/internal/poll"
	"ssi/vproc/migrate"
	"ssi/vproc/place"
	"ssi/vproc/rexec/protocol"
)

// MaxRunning is how many commands a node runs for others, and how many commands
// on others it relays, at a time.
const MaxRunning = 1024

// Killer ends processes (vproc/spawn.Guests).
type Killer interface {
	// Kill ends them all, with what they started. It returns once the kernel was told.
	Kill() error
}

// Config is what a Server works with.
type Config struct {
	Node   id.Node
	Peers  Opener
	RunDir string // default /run/ssi; where the role rexecd listens
	Guests Killer // what runs here for users of other nodes
	// Fenced is why nothing is run at first, until Unfence; empty: it is. What is
	// asked for before waits for the first Unfence or Fence, at most openTime.
	Fenced string
	// Drained, if set, is why this node runs no new commands for others; empty: it does.
	// Those that run go on, and so does what this node's users start here.
	Drained func() string
	// Alive reports whether a node is in the membership, and may come back if it cannot be
	// reached now; nil: always.
	Alive func(id.Node) bool
	// Lease is for how long commands may run for others while there is no node role; 0:
	// for ever.
	Lease time.Duration
	// Places is told where commands live; nil: nobody asks.
	Places *place.Table
	// RestartSpawn is called when the spawn role hangs (keeper.Client.RestartSpawn); may be nil.
	RestartSpawn func() error
	// View opens the mount namespace of the process space; nil: no process moves.
	View func() (*os.File, error)
	// KeepsContext reports whether a process that moves away keeps the /dev of this node; nil: no.
	KeepsContext func() bool
	Log          *slog.Logger
}

// Server is the part of the role node: it relays commands of this node's users to other
// nodes, and what other nodes ask for to the role rexecd.
type Server struct {
	*handlers
	*migrate.Coordinator // serves migration requests

	c      Config
	log    *slog.Logger
	daemon *control
	pool   streamPool
	own    proc.Own

	relays  int             // of handlers, all guarded by its mu
	streams int             // from other nodes
	watched map[id.PID]bool // surrogates, by awaitBack
}

// NewServer makes a server. The caller must close it.
func NewServer(c Config) (*Server, error) {
	if c.RunDir == "" {
		c.RunDir = "/run/ssi"
	}
	if c.Places == nil {
		c.Places = place.New(c.Node)
	}
	s := &Server{handlers: newHandlers(c.Node, c.Fenced), c: c, log: c.Log, pool: newStreamPool(),
		watched: map[id.PID]bool{}}
	for _, pid := range c.Places.Surrogates() { // of an earlier daemon
		s.watchSurrogate(pid)
	}
	s.daemon = newControl(s)
	s.Coordinator = migrate.NewCoordinator(s.ctx, migrate.CoordinatorConfig{
		Node: c.Node, Peers: c.Peers, Places: c.Places, Own: &s.own, Log: c.Log, Lock: &s.mu,
		View: c.View, KeepsContext: c.KeepsContext,
		DialRexecd: s.daemon.dial, WatchSurrogate: s.watchSurrogate, Go: s.goUnlessClosed,
	})
	return s, nil
}

// awaitBack keeps the place of a surrogate that has no relay until its end.
func (s *Server) watchSurrogate(pid id.PID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watched[pid] || s.closed {
		return
	}
	s.watched[pid] = true
	s.wg.Go(func() {
		if poll.WaitExit(int32(pid), s.ctx.Done()) {
			s.c.Places.Back(pid)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.watched, pid)
	})
}

// Forsaken forgets the place of a surrogate that nobody can tell of the end of its process, and reports whether
// pid is one. It may be stopped, and must be reached then.
func (s *Server) Forsaken(pid id.PID) bool {
	s.mu.Lock()
	is := s.watched[pid]
	s.mu.Unlock()
	if is {
		s.c.Places.Back(pid)
	}
	return is
}

// Fence ends every command that runs here for another node, and every relay; what is
// asked for later is refused, with cause, until Unfence. It returns once the kernel was
// told to kill the commands. What users of this node run here goes on.
func (s *Server) Fence(cause string) {
	s.fence(cause)
	if err := s.c.Guests.Kill(); err != nil { // also if rexecd hangs
		s.log.Error("fence", "op", "cgroup.kill", "err", err)
	}
	s.daemon.fence(cause)
	s.failAll(protocol.Failf(errno.Fenced, s.c.Node, "lost contact with the cluster: %s", cause),
		func(peer id.Node) bool { return peer != 0 })
}

// Unfence lets commands run again.
func (s *Server) Unfence() {
	s.daemon.fence("")
	s.unfence()
}

// PeerDown ends the relays to a node that left the membership, and hangs up the
// commands that its users run here.
func (s *Server) PeerDown(node id.Node, cause string) {
	s.daemon.peerDown(node, cause)
	s.c.Places.NodeDown(node)
	s.failAll(protocol.Failf(errno.Unavailable, node, "left the cluster: %s", cause),
		func(peer id.Node) bool { return peer == node })
}

// Exited takes the end, stop or continuation of a process from PID 1
// (keeper.Open). It does not block.
func (s *Server) Exited(e proc.Exit) { s.daemon.exited(e) }

// Close ends everything and waits. Commands that outlive connections go on.
func (s *Server) Close() {
	s.close()
	s.pool.close()
	s.daemon.close()
}

// beside calls f on a goroutine that Close waits for, unless that was called.
func (s *Server) goUnlessClosed(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.wg.Go(f)
	}
	return !s.closed
}
