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
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/retry"
)

const (
	writeTime  = 5 * time.Second // for one change of the registry, or one question for an address
	firstPause = time.Second     // after a failure
	lastPause  = 10 * time.Second
)

// Config is what a node has to do with the shared root.
type Config struct {
	Kind       string   // root of ssi.toml
	Tunnel     bool     // tunnel of ssi.toml
	Services   bool     // services of [machine]
	LocalFiles []string // local_files of ssi.toml
	Storage    []config.Storage
	Memory     bool  // its own root is in memory: it takes the shared one
	Container  bool  // so it does, but the kernel is not its own, and the root can only come by CFS
	Refused    error // why Kind is not what ssi.toml says: see KindNow
	Cluster    *cluster.Cluster
	Role       *cfsd.Control
	// Load loads a module of the kernel with what it needs.
	Load func(module string) error
	// Disks has the drivers of disks loaded, which a machine with Memory leaves for later.
	Disks func()
	// Locks waits until the kernel's lock manager works; it is needed with Memory.
	Locks func(context.Context) error
	// View calls f on a thread in the mount namespace of users' processes, once there is one.
	View func(ctx context.Context, f func() error) error
	// Renew has processes of users created anew in that namespace: they get its new root.
	Renew func() error
	// Protect makes the disks read-only for the processes that bypass CFS. It is nil if there can be none.
	Protect func() error
	// StateDir is where the server notes its clients.
	StateDir string
	Log      *slog.Logger
}

// Root is the shared root on this node.
type Root struct {
	Config

	tunnel  *opening
	lives   func()        // called when users of this node live in the shared root
	settled chan struct{} // see Settled
	settle  func()        // closes it

	running  chan struct{}   // closed when tunnel is set
	released context.Context // ends with ReleaseDisks
	release  func()

	news    chan struct{} // of capacity 1: Watch has something to tell the role
	hurried chan struct{} // of capacity 1: an unmount waits for enforce

	storing   storageState
	guards    unmountGuards
	protected atomic.Bool // see protect

	mu          sync.Mutex
	cfsStatus   api.PartInfo
	moveStatus  api.PartInfo
	status      api.PartInfo
	mountStatus api.PartInfo
}

// New makes the part of a node; Run does its work.
func New(c Config) *Root {
	r := &Root{Config: c, settled: make(chan struct{}), running: make(chan struct{}), news: make(chan struct{}, 1)}
	r.guards.byName = map[string]*unmountGuard{}
	r.hurried = make(chan struct{}, 1)
	r.released, r.release = context.WithCancel(context.Background())
	r.settle = sync.OnceFunc(func() { close(r.settled) })
	return r
}

// Status is what others see of it.
func (r *Root) Status() api.PartInfo {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Refused != nil && r.status.Wrong == "" {
		return api.PartInfo{Does: r.status.Does, Wrong: r.Refused.Error()}
	}
	return r.status
}

// Run serves the root, or takes it, until ctx ends. It never fails: a node without the root is still a node.
func (r *Root) Run(ctx context.Context) {
	if r.Refused != nil {
		r.Log.Warn("the shared root", "op", "root", "err", r.Refused)
	}
	if _, err := r.Cluster.Serving().Wait(ctx, func(s cluster.Serving) bool {
		return s.OK || r.Kind == config.RootCFS // its own users wait for it
	}); err != nil {
		return // the node ends
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	r.tunnel = r.open(ctx, &wg)
	close(r.running)
	wg.Go(func() { r.tendMirrors(ctx) })
	r.lives = sync.OnceFunc(func() {
		r.settle()
		wg.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(r.released, cancel)()
			r.enforce(ctx)
		})
	})
	defer r.settle()
	for range retry.Until(ctx, firstPause, lastPause) {
		err := r.work(ctx)
		if err == nil {
			return
		}
		r.tell("", err, fmt.Sprintf("it is tried again every %v", lastPause))
		r.settle()
	}
}

// work does what the configuration asks for. It returns nil when that is done, or ctx ends.
func (r *Root) work(ctx context.Context) error {
	servers, outside := config.RootServers(r.Kind)
	device, disk := config.RootDisk(r.Kind)
	switch {
	case disk:
		return r.announceDisk(ctx, device)
	case outside:
		return r.announce(ctx, servers)
	case r.Kind == config.RootNFS:
		return r.serve(ctx)
	case r.Kind == config.RootCFS:
		return r.serveCFS(ctx)
	case r.Kind == config.RootStored:
		return r.storeRoot(ctx)
	}
	if err := r.withdraw(ctx); err != nil || !r.Memory && r.Kind != config.RootTaken {
		return err
	}
	return r.take(ctx)
}

// storeRoot is the work of a node whose ssi.toml has the table.
func (r *Root) storeRoot(ctx context.Context) error {
	if rootTable(storageOf(r.Storage)).Dir == "" { // it was removed since the start of the machine
		return r.take(ctx)
	}
	if err := r.announceStorage(ctx); err != nil {
		return err
	}
	place, _ := placeIn(r.Cluster.Registry().Stale()) // take says what is wrong with it
	if table := rootTable(place.Storage); slices.Index(table.Servers, r.Cluster.Self()) == 0 {
		if err := r.foundRoot(ctx, table); err != nil {
			return fmt.Errorf("the cluster has no root: %w", err)
		}
	}
	return r.take(ctx)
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
