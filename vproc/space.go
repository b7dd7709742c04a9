package vproc

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/gate"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/vproc/adoption"
	"ssi/vproc/launch"
	"ssi/vproc/leveller"
	"ssi/vproc/loadlist"
	"ssi/vproc/locktab"
	"ssi/vproc/place"
	"ssi/vproc/procfs"
	"ssi/vproc/proctab"
	"ssi/vproc/ptrace"
	"ssi/vproc/remote"
	"ssi/vproc/rexec"
	"ssi/vproc/spawn"
	"ssi/vproc/window"
)

const (
	// servingTimeout is how long a request from the mount daemon waits for this node to serve. The daemon then
	// retries.
	servingTimeout = time.Second
	// loadTimeout bounds a query for the nodes' loads.
	loadTimeout = time.Second
)

// Config configures a Space.
type Config struct {
	Keep    *keeper.Client
	Exits   *Exits
	Cluster *cluster.Cluster // not yet running
	API     *api.Server      // Open registers its methods here
	Log     *slog.Logger
	CFS     func() []byte            // makes /proc/cluster/cfs
	SysV    func(kind string) []byte // makes a file of /proc/sysvipc
	Desk    func() int               // see gate.Config

	KeepsContext func() bool // see rexec.Config
	Directs      func() bool // see lvs.Director.Directs
	Services     Services

	LockSources  []locktab.Source // see locktab.Config
	SharedMounts func() []string
}

// Space presents the processes of all nodes as one system, even to programs that are unaware of ssi.
type Space struct {
	// Storage is gate.Config.Storage. Set it before Serve.
	Storage gate.Storage

	keep           *keeper.Client
	log            *slog.Logger
	cluster        *cluster.Cluster
	pidRange       *window.Watcher
	rexec          *rexec.Server
	adoption       *adoption.Service
	procs          *proctab.Node
	list           *proctab.Local
	remote         *remote.Remote
	rexecve        *ptrace.Server
	files          *procfs.Node
	transits       *procfs.Transits
	locks          *locktab.Table
	level          *leveller.Leveller
	locations      *place.Table
	dispatcher     func() int
	directs        func() bool
	services       Services
	signalRequests *rate.Queue[signalRequest] // migrations requested by SIGMIGRATE

	programs *loadlist.Watcher // the programs registered for load levelling
	launcher *launch.Launcher
}

// Open registers the handlers for other nodes, the mount daemon and commands. The caller must call Serve, and close
// the Space.
func Open(c Config) (s *Space, err error) {
	self, t := c.Cluster.Self(), c.Cluster.Transport()
	s = &Space{keep: c.Keep, log: c.Log, cluster: c.Cluster, dispatcher: c.Desk, directs: c.Directs,
		services: c.Services, signalRequests: rate.NewQueue[signalRequest](maxSignalRequests)}
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	if s.pidRange, err = window.Start(c.Log, self); err != nil {
		return nil, err
	}
	where, err := place.Open(self, filepath.Join(keeper.RunDir, "surrogates"))
	if err != nil {
		return nil, fmt.Errorf("open the table of surrogates: %w", err)
	}
	if s.transits, err = procfs.OpenTransits("/proc"); err != nil {
		return nil, fmt.Errorf("open the records of migrating processes: %w", err)
	}
	where.WatchStages(s.transits.Advance)
	s.locations, s.programs = where, &loadlist.Watcher{Root: s.usersRoot, Log: c.Log}
	s.adoption = adoption.New(adoption.Config{Cluster: c.Cluster, Log: c.Log, Reserved: s.pidRange.Open,
		Rexecd: func(ctx context.Context, r adoption.Request, reply any) error {
			return s.rexec.AskAdoption(ctx, r, reply)
		}})
	own := new(daemons)
	guests := spawn.NewGuests(nil, os.Getenv(keeper.CgroupEnv))
	if s.rexec, err = rexec.NewServer(rexec.Config{
		Node: self, Peers: opener{c.Cluster}, Drained: s.drained, Places: where, RunDir: keeper.RunDir,
		Guests: guests, Freezer: freezer(guests), MayRollBack: c.Keep.OlderInit,
		Incarnation:  fmt.Sprintln(c.Cluster.Identity().ID, self, c.Cluster.Incarnation()),
		RestartSpawn: c.Keep.RestartSpawn, Log: c.Log, Fenced: "the node is starting",
		View:  func() (*os.File, error) { return procfs.View(c.Keep) },
		Lease: c.Cluster.NodeLease(), KeepsContext: c.KeepsContext,
		Alive:         func(n id.Node) bool { return c.Cluster.Members().Load().Get(n).State.Alive() },
		IncarnationOf: s.incarnationOf, AdoptionChanged: s.adoption.Changed,
	}); err != nil {
		return nil, err
	}
	c.Exits.forwardTo(s.rexec)
	t.HandleBulk(rexec.Bulk, func(ctx context.Context, from ics.Remote, header []byte, stream ics.Stream) {
		s.rexec.HandleBulk(ctx, from.Node, header, stream)
	})
	t.HandleBulk(rexec.Streams, func(ctx context.Context, from ics.Remote, _ []byte, stream ics.Stream) {
		s.rexec.HandleStreams(ctx, from.Node, stream)
	})
	t.HandleBulk(rexec.Callers, func(_ context.Context, _ ics.Remote, header []byte, stream ics.Stream) {
		s.rexec.HandleCallers(header, stream)
	})
	t.HandleBulk(rexec.Moves, func(ctx context.Context, from ics.Remote, _ []byte, stream ics.Stream) {
		s.rexec.HandleMoves(ctx, from.Node, stream)
	})
	t.HandleBulk(rexec.Doubts, func(_ context.Context, _ ics.Remote, header []byte, stream ics.Stream) {
		s.rexec.HandleDoubts(header, stream)
	})
	t.HandleBulk(rexec.Packets, func(_ context.Context, from ics.Remote, _ []byte, stream ics.Stream) {
		s.rexec.HandlePackets(from.Node, stream)
	})
	t.HandleBulk(rexec.Pages, func(_ context.Context, from ics.Remote, _ []byte, stream ics.Stream) {
		s.rexec.HandlePages(from.Node, stream)
	})
	registerDirect(t, c.API, s.rexec)
	s.registerDrain(t, c.API)
	s.registerCheckpoints(c.API)
	c.API.Handle(api.ProcessMigrate, api.With(s.rexec.HandleMigrate))
	c.API.Handle(api.ExecRun, api.With(s.rexec.HandleAPI))
	c.API.Handle(api.ExecResume, api.With(s.rexec.HandleResume))
	c.API.Handle(api.ExecRevoke, api.With(s.rexec.HandleRevoke))

	if s.procs, err = proctab.NewNode("/proc", self, locations{where}); err != nil {
		return nil, err
	}
	proctab.Register(t, s.procs)
	s.list = proctab.NewLocal(s.procs, reachable{peers{c.Cluster}})
	s.list.Unreachable = reachable{peers{c.Cluster}}.others
	s.list.Drained = targets{reachable{peers{c.Cluster}}}.drained
	s.list.Register(c.API)
	c.API.Handle(api.ExecNode, api.With(s.handleNode))
	s.openLeveller(c.API)
	s.openLauncher(c.API)

	if s.remote, err = remote.New(remote.Config{
		Self: self, Peers: peers{c.Cluster}, Log: c.Log, Dir: filepath.Join(keeper.RunDir, "remote"),
		Protected: func() []int { return protected(where, own) }, Lives: where.Lives, Forsaken: s.rexec.Forsaken,
		Directory: procfs.ProcessOf, Move: migrations{s}.handleSignal, Helper: isHelper, Spread: where.Spread,
		Name: c.Cluster.Identity().Name, Members: c.Cluster.Members().Load, AwaitOutage: s.awaitOutage,
		Transits: where,
	}); err != nil {
		return nil, err
	}
	remote.Register(t, s.remote)
	s.list.Search = s.remote.Search
	if s.rexecve, err = ptrace.New(ptrace.Config{Self: self, Members: c.Cluster.Members().Load,
		Peers: peers{c.Cluster}, Root: s.usersRoot, Log: c.Log}); err != nil {
		return nil, err
	}
	ptrace.Register(t, s.rexecve)

	if s.files, err = procfs.NewNode("/proc", self, where.Here, where.Hidden); err != nil {
		return nil, err
	}
	s.files.Goto, s.files.Transits = migrations{s}.handleGoto, s.transits
	procfs.Register(t, s.files)
	s.locks = locktab.New(locktab.Config{Peers: peers{c.Cluster}, Sources: c.LockSources, Shared: c.SharedMounts,
		Mounts: s.usersMounts, Log: c.Log}, t)
	relay := procfs.NewRelay(&procSource{peers: peers{c.Cluster}, locations: where, programs: s.programs, cfs: c.CFS,
		sysv: c.SysV}, c.Log)
	relay.Locks, relay.Contact = s.locks.File, c.Cluster.Barrier
	where.Watch(func(now place.Snapshot) { relay.SetPlaces(&now) })
	c.API.Handle(procfs.Method, func(ctx context.Context, call *api.Call) error {
		// Until it serves, this node does not know the other nodes, and the mount daemon would conclude that they are
		// gone.
		wait, cancel := context.WithTimeout(ctx, servingTimeout)
		defer cancel()
		if err := s.awaitServing(wait); err != nil {
			return errno.New(errno.Unavailable, call.Method, self, "the node is not ready yet: %w", err)
		}
		return relay.Handle(ctx, call)
	})
	return s, nil
}

// incarnationOf is rexec.Config.IncarnationOf. A node that is leaving waits for no other.
func (s *Space) incarnationOf(n id.Node) id.Incarnation {
	if node := s.cluster.Members().Load().Get(n); node.State.Alive() && !node.Info.Witness && !s.cluster.Leaving() {
		return node.Incarnation
	}
	return 0
}

// drained returns why this node accepts no new work, or "" if it does.
func (s *Space) drained() string {
	if s.cluster.TakesWork() {
		return ""
	}
	state := max(s.cluster.Members().Load().Get(s.cluster.Self()).State, member.Shutdown)
	return fmt.Sprintf("it is %v and takes no new work", state)
}

// awaitServing waits until this node serves.
func (s *Space) awaitServing(ctx context.Context) error {
	_, err := s.cluster.Serving().Wait(ctx, func(v cluster.Serving) bool { return v.OK })
	return err
}

// Fence freezes the processes that run here for other nodes, and refuses new ones. If the node is leaving the
// cluster, it kills them.
func (s *Space) Fence(cause string) {
	if s.cluster.Leaving() {
		s.rexec.Fence(cause)
	} else {
		s.rexec.Suspend(cause)
	}
}

// forwardLease passes each renewal of the node's lease to rexecd, until ctx ends.
func (s *Space) forwardLease(ctx context.Context) {
	_, _ = s.cluster.Lease().Wait(ctx, func(until time.Duration) bool {
		s.rexec.Renew(until)
		return false
	})
}

// Unfence thaws the processes of other nodes, and accepts new ones.
func (s *Space) Unfence() { s.rexec.Unfence() }

// NodeDown cleans up after a node whose processes have ended.
func (s *Space) NodeDown(_ context.Context, n id.Node, cause string) error {
	s.rexec.PeerDown(n, cause)
	s.remote.NodeDown(n)
	return nil
}

// Adoption returns the service that holds the IDs of this node's adopted processes. The caller must run it.
func (s *Space) Adoption() *adoption.Service { return s.adoption }

// Strays returns how often PIDs outside this node's range were allocated.
func (s *Space) Strays() uint64 { return s.pidRange.Strays() }

// Status returns the subsystem's status.
func (s *Space) Status() (p api.PartInfo) {
	now := s.locations.Snapshot()
	if here, away := len(now.Here), len(now.Away); here+away > 0 {
		p.Does = fmt.Sprintf("%d processes run here for other nodes, %d on others for this one", here, away)
	}
	if n := s.Strays(); n > 0 {
		p.Wrong = fmt.Sprintf("PIDs outside this node's range were allocated %d times: "+
			"other nodes cannot reach those processes", n)
		p.Todo = "restart those programs; check whether kernel.ns_last_pid was set or PIDs ran out"
	}
	return p
}

// Loads returns the load of each node that answers.
func (s *Space) Loads(ctx context.Context) map[id.Node]int {
	loads := map[id.Node]int{}
	for _, l := range s.list.Loads(ctx, targets{reachable{peers{s.cluster}}}.Nodes(), loadTimeout).Loads {
		if l.Error == "" {
			loads[l.Node] = l.Value
		}
	}
	return loads
}

// Close releases the Space's resources. Serve must have returned.
func (s *Space) Close() {
	if s.launcher != nil {
		s.launcher.Close()
	}
	if s.files != nil {
		_ = s.files.Close() // read-only
	}
	if s.transits != nil {
		_ = s.transits.Close() // the next daemon removes what is left
	}
	if s.rexecve != nil {
		if err := s.rexecve.Close(); err != nil {
			s.log.Warn("cannot close the rexecve server", "op", "close", "err", err)
		}
	}
	if s.remote != nil {
		s.remote.Close()
	}
	if s.level != nil {
		s.level.Close()
	}
	if s.procs != nil {
		_ = s.procs.Close() // read-only
	}
	if s.rexec != nil {
		s.rexec.Close()
	}
	if s.pidRange != nil {
		s.pidRange.Stop()
	}
}
