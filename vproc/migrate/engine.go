package migrate

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/inspect"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/ipc/relay"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/steer"
)

// EngineConfig configures an Engine.
type EngineConfig struct {
	Node   id.Node
	RunDir string
	Host   Host
	Log    *slog.Logger
	Lock   sync.Locker      // guards the tables of arriving groups and pending migrations
	Tasks  *sync.WaitGroup  // owns the goroutines that outlive a connection
	Notify func(msg []byte) // sends a control message to the node daemon, without blocking

	// Dial opens a direct stream to the rexecd of a node, which passes it to Serve with the given type. If it returns
	// errors.ErrUnsupported or is nil, the stream must go through the node daemons.
	Dial func(ctx context.Context, n id.Node, connType byte) (net.Conn, error)
	// StateDir survives a reboot. It may be empty.
	StateDir string
	// Links is steer.Config.Links.
	Links *relay.Migrations
	// OutageWithin is postcopy.Config.OutageWithin.
	OutageWithin func(time.Duration) bool
	// Context opens the mount namespace and root with a node's /dev; see rexec.DaemonConfig. It may be nil.
	Context func(context.Context, id.Node) (ns, root int, err error)
	// OwnPts is ctxnode.Spaces.OpenWithOwnPts. It may be nil.
	OwnPts func() (ns, root int, err error)
}

// Engine performs migrations in rexecd, as both source and target.
type Engine struct {
	ctx      context.Context
	c        EngineConfig
	log      *slog.Logger
	steering *steer.Steering
	pages    *pageService
	groups   map[string]*targetGroup // by image.Process.Set

	shelf, commitShelf, groupShelf, claimShelf *keeper.Shelf // nil before Recover

	interrupted []*interrupted  // from Recover until they are resumed
	commits     []*storedCommit // likewise
	claims      []*fifoClaims   // likewise
	pending     map[*pending]bool

	host      func() (*image.Host, error) // examines this machine once
	loading   sync.Once
	inspector *inspect.Inspector // see loadInspector

	dialers   sync.WaitGroup // of openTunnel
	tunnelsMu sync.Mutex
	tunnels   map[id.Node]bool // direct tunnels that are open or opening
}

// NewEngine returns an Engine that works until ctx ends. To shut it down, call Disconnect, wait for c.Tasks, and call
// Close.
func NewEngine(ctx context.Context, c EngineConfig) *Engine {
	e := &Engine{ctx: ctx, c: c, log: c.Log, groups: map[string]*targetGroup{}, pending: map[*pending]bool{},
		tunnels: map[id.Node]bool{}, host: sync.OnceValues(image.NewHost)}
	e.pages = newPageService(e)
	var saved string
	if c.StateDir != "" {
		saved = filepath.Join(c.StateDir, steer.SavedName)
	}
	e.steering = steer.New(steer.Config{Node: c.Node, Log: c.Log, Connect: e.openTunnel, Links: c.Links,
		SavedFile: saved, EndMark: keeper.EndMark,
		Leaving: proc.Notes{Dir: filepath.Join(c.RunDir, "leaving")}, OwnersDir: filepath.Join(c.RunDir, "owners"),
		HostsDir: filepath.Join(c.RunDir, "socket-hosts"), OutageWithin: c.OutageWithin})
	return e
}

// Serve serves a direct stream or a connection from the node daemon. If its type is unrelated to migration, Serve
// returns false and leaves the connection untouched.
func (eng *Engine) Serve(connType byte, node id.Node, conn net.Conn) bool {
	switch connType {
	case protocol.ConnOrder:
		eng.serveOrder(conn)
	case protocol.ConnCheckpoint:
		eng.serveCheckpoint(conn)
	case protocol.ConnMigration:
		eng.serveTarget(node, conn)
	case protocol.ConnUrings:
		eng.serveUrings(conn)
	case protocol.ConnGuestTunnel:
		protocol.GrowSendBuffer(conn)
		eng.steering.ServeGuests(node, conn)
	case protocol.ConnOwnerTunnel:
		protocol.GrowSendBuffer(conn)
		eng.steering.ServeOwner(node, conn)
	case protocol.ConnPageServer:
		protocol.GrowSendBuffer(conn)
		eng.pages.Serve(node, conn)
	case protocol.ConnPageClient:
		eng.pages.dialed(node, conn)
	default:
		return false
	}
	return true
}

// ProcessExited must be called when a process with another node's PID has exited here or migrated away.
func (eng *Engine) ProcessExited() { eng.steering.Ended() }

// NodeDown stops socket forwarding and post-copy for a node that has left the cluster.
func (eng *Engine) NodeDown(node id.Node) {
	eng.steering.NodeDown(node)
	eng.pages.NodeDown(node)
}

// DeclaredDead releases what the other nodes gave up when they declared this node dead.
func (eng *Engine) DeclaredDead() { eng.steering.DeclaredDead() }

// InUse reports whether any process depends on socket forwarding or post-copy.
func (eng *Engine) InUse() bool { return eng.steering.InUse() || eng.pages.InUse() }

// Served is steer.Steering.Served, and also reports migrations that may yet bring a process here.
func (eng *Engine) Served(drained bool) []string {
	eng.c.Lock.Lock()
	unfinished := len(eng.pending) > 0
	eng.c.Lock.Unlock()
	if unfinished {
		return append(eng.steering.Served(drained), api.UnfinishedMigration)
	}
	return eng.steering.Served(drained)
}

// ReleasePorts is steer.Steering.ReleasePorts.
func (eng *Engine) ReleasePorts() { eng.steering.ReleasePorts() }

// Resumable reports whether no process is arriving and no post-copy is in progress.
func (eng *Engine) Resumable() bool {
	eng.c.Lock.Lock()
	busy := len(eng.pending) > 0
	eng.c.Lock.Unlock()
	return !busy && !eng.pages.InUse()
}

// Disconnect closes the tunnels and page streams, so that the Serve calls for them return.
func (eng *Engine) Disconnect() {
	eng.steering.HangUp()
	eng.pages.Close()
}

// Close releases the remaining resources.
func (eng *Engine) Close() {
	eng.steering.Close()
	eng.dialers.Wait()
	eng.loading.Do(func() {})
	eng.inspector.Close()
}

// survey begins the snapshot of a process that still runs.
func (eng *Engine) survey(pid id.PID) (*image.Survey, error) {
	host, err := eng.host()
	if err != nil {
		return nil, err
	}
	return host.Survey(taskOf(pid), eng.loadInspector()), nil
}

// loadInspector loads the BPF iterators at its first call. It returns nil if this kernel cannot run them.
func (eng *Engine) loadInspector() *inspect.Inspector {
	eng.loading.Do(func() {
		var err error
		if eng.inspector, err = inspect.Load(); err != nil {
			eng.log.Info("cannot load BPF iterators; migrating processes will be frozen for longer",
				"op", "migrate", "err", err)
		}
	})
	return eng.inspector
}
