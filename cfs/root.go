package cfs

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cluster"
	"ssi/internal/config"
	"ssi/internal/retry"
)

const (
	// A failed setup of the root is retried after minRetryDelay, doubling up to maxRetryDelay.
	minRetryDelay, maxRetryDelay = time.Second, 10 * time.Second
	// exportInterval is how often the root's server refreshes its export.
	exportInterval = 5 * time.Second
)

// Config holds the settings and dependencies of a Root. Locks and Protect may also be set between New and Run.
type Config struct {
	Kind       string   // root in ssi.toml
	Tunnel     bool     // tunnel in ssi.toml
	Services   bool     // services in [machine]
	LocalFiles []string // local_files in ssi.toml
	Storage    []config.Storage
	Memory     bool  // the machine's own root is in memory, so users get the shared root
	Container  bool  // like Memory, but the kernel belongs to a host, so only a CFS root works
	Refused    error // why Kind differs from ssi.toml; see KindNow
	Cluster    *cluster.Cluster
	Role       *cfsd.Control // controls the cfs daemon
	// Load loads a kernel module and its dependencies.
	Load func(module string) error
	// Disks starts loading the disk drivers, which a machine with Memory defers.
	Disks func()
	// Locks waits until the kernel's lock manager works. It is required with Memory.
	Locks func(context.Context) error
	// View calls f on a thread in the mount namespace of user processes, once that exists.
	View func(ctx context.Context, f func() error) error
	// Renew restarts the spawn daemon, so that new user processes get the new root.
	Renew func() error
	// Protect makes the disks read-only for the processes that bypass CFS. It is nil if there can be none.
	Protect func() error
	// StateDir is the node's state directory.
	StateDir string
	Log      *slog.Logger
}

// Root sets up the shared root on this node, and forwards the node daemon's calls to the components that handle them.
type Root struct {
	Config
	components

	running   chan struct{}   // closed when Run has started the network
	settled   chan struct{}   // see Settled
	settle    func()          // closes settled, once
	released  context.Context // canceled by ReleaseDisks
	release   func()
	protected atomic.Bool // see protect
}

// New returns a Root. It does nothing until Run and Watch are called.
func New(c Config) *Root {
	r := &Root{Config: c, settled: make(chan struct{}), running: make(chan struct{})}
	r.released, r.release = context.WithCancel(context.Background())
	r.settle = sync.OnceFunc(func() { close(r.settled) })
	r.wire()
	return r
}

// Run exports or mounts the root until ctx ends. It never fails, because a node can work without the shared root.
func (r *Root) Run(ctx context.Context) {
	if r.Refused != nil {
		r.Log.Warn("the shared root differs from ssi.toml", "op", "root", "err", r.Refused)
	}
	if _, err := r.Cluster.Serving().Wait(ctx, func(s cluster.Serving) bool {
		return s.OK || r.Kind == config.RootCFS // local users need the root even without a quorum
	}); err != nil {
		return // the daemon is exiting
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	r.network.Start(ctx, &wg)
	close(r.running)
	wg.Go(func() { r.storage.RunMirrors(ctx) })
	wg.Go(func() { r.storage.RunLogin(ctx) })
	entered := sync.OnceFunc(func() {
		r.settle()
		wg.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(r.released, cancel)()
			r.enforcer.Run(ctx)
		})
	})
	defer r.settle()
	for range retry.Until(ctx, minRetryDelay, maxRetryDelay) {
		err := r.setUp(ctx, entered)
		if err == nil {
			return
		}
		r.status.set("", err, fmt.Sprintf("ssi retries every %v", maxRetryDelay))
		r.settle()
	}
}

// setUp announces, exports or mounts the root, depending on r.Kind. An export lasts until ctx ends. setUp calls
// entered once user processes run in the shared root.
func (r *Root) setUp(ctx context.Context, entered func()) error {
	servers, external := config.RootServers(r.Kind)
	device, disk := config.RootDisk(r.Kind)
	switch {
	case disk:
		return r.publisher.announceGFS2(ctx, device)
	case external:
		return r.publisher.announceExternal(ctx, servers)
	case r.Kind == config.RootNFS:
		return r.newNFSExporter(entered).run(ctx)
	case r.Kind == config.RootCFS:
		return r.newCFSExporter(entered).run(ctx)
	case r.Kind == config.RootStored:
		if err := r.prepareStorage(ctx); err != nil {
			return err
		}
	default:
		if err := r.publisher.withdraw(ctx); err != nil || !r.Memory && r.Kind != config.RootTaken {
			return err
		}
	}
	return r.newImporter(entered).run(ctx)
}

// prepareStorage publishes the root's [[storage]] table. On the table's first server, it also creates the root.
func (r *Root) prepareStorage(ctx context.Context) error {
	if catalog.RootTable(catalog.Tables(r.Storage)).Dir == "" { // the table was removed after boot
		return nil
	}
	if err := r.publisher.announceStorage(ctx); err != nil {
		return err
	}
	root, _ := catalog.ReadRoot(r.Cluster.Registry().Stale()) // the importer reports errors
	if table := catalog.RootTable(root.Storage); slices.Index(table.Servers, r.Cluster.Self()) == 0 {
		if err := r.storage.CreateRoot(ctx, table); err != nil {
			return fmt.Errorf("the cluster has no root: %w", err)
		}
	}
	return nil
}

// protect calls Config.Protect until it has succeeded once. Later logins protect the disks themselves.
func (r *Root) protect() error {
	if r.Protect == nil || r.protected.Load() {
		return nil
	}
	err := r.Protect()
	r.protected.Store(err == nil)
	return err
}
