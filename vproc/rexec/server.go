package rexec

import (
	"fmt"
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

// MaxRunning limits the concurrent commands on a node and, separately, its relays.
const MaxRunning = 2048

// Killer ends processes (vproc/spawn.Guests).
type Killer interface {
	// Kill kills the processes and their descendants. It does not wait for them to exit.
	Kill() error
}

// Config configures a Server.
type Config struct {
	Node   id.Node
	Peers  Opener
	RunDir string // default /run/ssi; where rexecd listens
	Guests Killer // kills the processes of other nodes' users
	// Freezer freezes the same processes; see Suspend. It may be nil.
	Freezer Freezer
	// MayRollBack, if set, reports whether a release that cannot thaw processes may replace this daemon.
	MayRollBack func() bool
	// Incarnation changes when the node is declared dead. If it has changed, NewServer kills those processes.
	Incarnation string
	// Fenced, if not empty, is why commands are refused until Unfence. Early requests wait up to protocol.OpenTimeout
	// for the first Unfence or Fence.
	Fenced string
	// Drained, if set, returns why this node accepts no new commands from other nodes, or "" if it does. Running
	// commands and local users are unaffected.
	Drained func() string
	// Alive reports whether a node is a member, even if it is unreachable now. If nil, all nodes are.
	Alive func(id.Node) bool
	// IncarnationOf returns the incarnation of a member that runs commands, and 0 for other nodes. If it is nil, new
	// commands do not wait for the end of an outage.
	IncarnationOf func(id.Node) id.Incarnation
	// Lease is how long commands of other nodes may run without a node daemon. 0 means forever.
	Lease time.Duration
	// Places records where commands run. It may be nil.
	Places *place.Table
	// AdoptionChanged, if set, is adoption.Service.Changed.
	AdoptionChanged func(home id.Node)
	// RestartSpawn is called when the spawn daemon hangs (keeper.Client.RestartSpawn); may be nil.
	RestartSpawn func() error
	// View opens the mount namespace of the process space. Migration requires it.
	View func() (*os.File, error)
	// KeepsContext, if set, reports whether a process that migrates away keeps this node's /dev.
	KeepsContext func() bool
	Log          *slog.Logger
}

// Server runs in the node daemon. It relays local users' commands to other nodes, and other nodes' requests to rexecd.
type Server struct {
	*handlers
	*migrate.Coordinator // serves migration requests

	c      Config
	log    *slog.Logger
	daemon *control
	pool   streamPool
	own    proc.Own
	views  viewCache

	locator *locator

	relays  int             // number of relays; handlers.mu guards these three fields
	streams int             // number of streams from other nodes
	watched map[id.PID]bool // see watchSurrogate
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
		locator: newLocator(c.Places), watched: map[id.PID]bool{}}
	expired, err := s.killExpired()
	if err != nil {
		s.cancel()
		return nil, fmt.Errorf("check for commands of a previous incarnation: %w", err)
	}
	for _, pid := range c.Places.Surrogates() { // left by a previous node daemon
		s.watchSurrogate(pid)
	}
	s.daemon = newControl(s, expired)
	s.Coordinator = migrate.NewCoordinator(s.ctx, migrate.CoordinatorConfig{
		Node: c.Node, RunDir: c.RunDir, Peers: c.Peers, Places: c.Places, Own: &s.own, Log: c.Log, Lock: &s.mu,
		View: c.View, KeepsContext: c.KeepsContext, OutageWithin: s.OutageWithin, HasLeft: s.hasLeft,
		DialRexecd: s.daemon.dial, WatchSurrogate: s.watchSurrogate, Go: s.goUnlessClosed, Adopted: s.Adopted,
		Direct: func() bool { accepts, _ := s.AcceptsDirect(); return accepts },
	})
	return s, nil
}

// watchSurrogate keeps the location of a process whose surrogate has no relay, until the surrogate exits.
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

// Forsaken reports whether pid is a surrogate that has been without a relay, and so may not learn of its process's
// exit. If it still has none, Forsaken forgets the location, so that signals reach even a stopped surrogate.
func (s *Server) Forsaken(pid id.PID) bool {
	s.mu.Lock()
	is := s.watched[pid]
	s.mu.Unlock()
	if is {
		s.locator.forget(pid)
	}
	return is
}

// Fence kills the commands that run here for other nodes, ends the relays to other nodes, and refuses new ones with
// cause until Unfence. It does not wait for the commands to exit. Local users' commands continue.
func (s *Server) Fence(cause string) {
	s.fence(cause)
	s.killGuests()
	s.daemon.fence(cause)
	s.failAll(protocol.Failf(errno.Fenced, s.c.Node, "lost contact with the cluster: %s", cause),
		func(peer id.Node) bool { return peer != 0 })
}

// Unfence lets commands run again.
func (s *Server) Unfence() {
	if s.c.Freezer != nil {
		if err := s.c.Freezer.Thaw(); err != nil {
			s.log.Error("cannot thaw the commands of other nodes", "op", "cgroup.freeze", "err", err)
		}
	}
	s.daemon.fence("")
	s.unfence()
}

// PeerDown ends the relays to a node that left the membership, and hangs up the
// commands that its users run here.
func (s *Server) PeerDown(node id.Node, cause string) {
	s.killUncopied(node)
	s.daemon.peerDown(node, cause)
	s.c.Places.NodeDown(node)
	s.failAll(protocol.Failf(errno.Unavailable, node, "left the cluster: %s", cause),
		func(peer id.Node) bool { return peer == node })
}

// Exited forwards an exit, stop or continuation from PID 1 (keeper.Open) to rexecd. It does not block.
func (s *Server) Exited(e proc.Exit) { s.daemon.exited(e) }

// Close ends all relays and waits for them. Resumable commands keep running.
func (s *Server) Close() {
	s.close()
	s.pool.close()
	s.daemon.close()
}

// goUnlessClosed runs f on a goroutine that Close waits for. After Close it returns false instead.
func (s *Server) goUnlessClosed(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.wg.Go(f)
	}
	return !s.closed
}
