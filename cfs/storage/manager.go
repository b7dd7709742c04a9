package storage

import (
	"context"
	"log/slog"
	"net/netip"
	"os/exec"
	"sync"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cfs/mounts"
	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/config"
)

const (
	// pollInterval is how often disks and mirrors are checked while nothing changes.
	pollInterval = 2 * time.Second
	// setupTimeout limits starting or stopping a server, and examining a disk.
	setupTimeout = 30 * time.Second
)

// Config holds the dependencies of a Manager.
type Config struct {
	Cluster *cluster.Cluster
	Catalog *catalog.Store
	Daemon  *cfsd.Control
	Network *kernelnet.Network
	Users   *mounts.Namespace
	Log     *slog.Logger

	StateDir   string
	Tables     []config.Storage // [[storage]] in this node's ssi.toml
	LocalFiles []string         // local_files in ssi.toml
	Container  bool             // the node shares its kernel with a host

	Load     func(module string) error // loads a kernel module from the machine's own root
	Settle   func()                    // starts deferred boot work, such as loading disk drivers
	Report   func(activity string)     // sets and logs the status of the root
	Progress func(activity string)     // sets that status without logging it

	// KernelAddress returns the address at which other kernels reach this node.
	KernelAddress func(context.Context) (addr netip.Addr, inTunnel bool, err error)
	// InRoot makes a command run in the shared root. The caller closes its ExtraFiles.
	InRoot func(context.Context, *exec.Cmd) error
}

// Manager runs this node's side of moves, takeovers and mirrors.
type Manager struct {
	problems  *problems
	mirrors   *mirrorSet
	backends  *backends
	host      *diskHost
	checker   *moveChecker
	requester *moveRequester
	runner    *moveRunner
	shutdown  *shutdown
	creator   *rootCreator
	login     *rootLogin
}

// New returns a Manager. It starts no goroutines.
func New(c Config) *Manager {
	m, writeMu := &Manager{}, &sync.Mutex{}
	m.problems = &problems{log: c.Log}
	m.mirrors = &mirrorSet{
		cluster: c.Cluster, catalog: c.Catalog, daemon: c.Daemon, network: c.Network, problems: m.problems,
		log: c.Log, writeMu: writeMu, tables: c.Tables, container: c.Container, load: c.Load, settle: c.Settle,
		kernelAddress: c.KernelAddress,
	}
	shared := sharedBackend{c.Cluster, &pathWatch{}, newDeviceSearch(readUUID, readTimeout)}
	m.backends = &backends{shared: shared, mirror: mirrorBackend{m.mirrors}}
	m.login = &rootLogin{cluster: c.Cluster, catalog: c.Catalog, problems: m.problems, log: c.Log, load: c.Load}
	m.checker = &moveChecker{cluster: c.Cluster, daemon: c.Daemon, users: c.Users, backends: m.backends}
	m.host = &diskHost{
		cluster: c.Cluster, catalog: c.Catalog, daemon: c.Daemon, backends: m.backends, checker: m.checker,
		log: c.Log, writeMu: writeMu, inRoot: c.InRoot,
	}
	m.requester = &moveRequester{cluster: c.Cluster, host: m.host, checker: m.checker}
	m.shutdown = &shutdown{
		cluster: c.Cluster, daemon: c.Daemon, mirrors: m.mirrors, host: m.host, requester: m.requester, log: c.Log,
	}
	m.runner = &moveRunner{
		cluster: c.Cluster, catalog: c.Catalog, daemon: c.Daemon, problems: m.problems, host: m.host,
		shutdown: m.shutdown,
	}
	m.creator = &rootCreator{
		cluster: c.Cluster, catalog: c.Catalog, backends: m.backends, log: c.Log, stateDir: c.StateDir,
		localFiles: c.LocalFiles, report: c.Report, progress: c.Progress,
	}
	return m
}

// Register adds the methods for moves to the local socket and to the transport.
func (m *Manager) Register(s *api.Server) {
	s.Handle(api.MethodCFSMove, api.Limited(true, api.Answers(m.requester.move)))
	m.checker.register()
	m.host.cluster.Transport().Handle(methodMounted, ics.JSON(m.host.serveMounted))
}

// RunMoves performs this node's steps of moves, handovers and takeovers until ctx ends.
func (m *Manager) RunMoves(ctx context.Context) { m.runner.run(ctx) }

// RunMirrors maintains the mirror records and this node's legs until ctx ends.
func (m *Manager) RunMirrors(ctx context.Context) { m.mirrors.run(ctx) }

// RunLogin keeps this node logged in to the iSCSI target of the root, if it is a server of that, until ctx ends.
func (m *Manager) RunLogin(ctx context.Context) { m.login.run(ctx) }

// DeclareLogin tells the node's services whether it logs in. Call it before they get the root.
func (m *Manager) DeclareLogin() error { return m.login.declare() }

// CreateRoot creates the root file system for a table, unless it exists. Only the table's first server may call it.
func (m *Manager) CreateRoot(ctx context.Context, table api.Storage) error {
	return m.creator.create(ctx, table)
}

// Unreserve releases the persistent reservation, if any, of a disk that was unmounted clusterwide.
func (m *Manager) Unreserve(disk cfsd.Mount) error {
	if err := m.host.checkUnmounted(disk); err != nil {
		m.host.log.Warn("keeping the reservation of an unmounted disk", "op", "takeover", "dir", disk.Dir, "err", err)
		return nil
	}
	return m.backends.shared.unreserve(disk)
}

// Release unmounts the disks that other nodes will take over. Call it at shutdown, after the cfs daemon has exited.
func (m *Manager) Release(ctx context.Context) { m.shutdown.release(ctx) }

// Status reports the current problems with disks and mirrors.
func (m *Manager) Status() api.PartInfo { return m.problems.get() }
