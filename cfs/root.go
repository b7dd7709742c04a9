package cfs

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/retry"
)

const (
	writeTime  = 5 * time.Second // for one change of the registry, or one question for an address
	firstPause = time.Second     // after a failure
	lastPause  = 10 * time.Second
)

// maxHosts is how many addresses of the server a Place may have.
const maxHosts = 8

// Place is where the shared root is, as the registry has it.
type Place api.RootInfo

func (p Place) check() error {
	somewhere := len(p.Hosts) > 0 || p.Device != "" || p.CFS
	if p.Node == 0 || !somewhere || len(p.Hosts) > maxHosts || !filepath.IsAbs(p.Path) {
		return fmt.Errorf("%+v is no place of a root", p)
	}
	return nil
}

func (p Place) same(q Place) bool {
	return p.Node == q.Node && p.Outside == q.Outside && p.Ceph == q.Ceph && p.CFS == q.CFS &&
		p.Tunnel == q.Tunnel && p.Services == q.Services && slices.Equal(p.Hosts, q.Hosts) && p.Path == q.Path &&
		slices.Equal(p.Disks, q.Disks) && slices.Equal(p.LocalFiles, q.LocalFiles) && p.Device == q.Device &&
		reflect.DeepEqual(p.Storage, q.Storage)
}

// source is the place as mount(8) names it: 10.0.0.1:/ or [fd00::1]:/.
func (p Place) source() string {
	if p.Device != "" {
		return p.Device
	}
	if p.stored() {
		return fmt.Sprintf("one of the nodes %v, by CFS", rootTable(p.Storage).Servers)
	}
	if p.CFS {
		return fmt.Sprintf("node %d, by CFS", p.Node)
	}
	if p.Ceph {
		return cephSource(p.Hosts, p.Path)
	}
	return p.sourceOf("/")
}

// sourceOf is the same for a path in the root.
func (p Place) sourceOf(path string) string {
	return net.JoinHostPort(p.Hosts[0].String(), filepath.Join(p.Path, path))
}

// placeIn is what the registry has; its zero value if there is none.
func placeIn(view registry.View) (p Place, err error) {
	e, err := view.Get(api.KeyRoot)
	if err != nil {
		return Place{}, nil //nolint:nilerr // there is none: the key is valid
	}
	if err = json.Unmarshal(e.Value, &p); err == nil {
		err = p.check()
	}
	if err != nil {
		return Place{}, fmt.Errorf("registry key %s: %w", api.KeyRoot, err)
	}
	return p, nil
}

// HasServices reports whether there is a shared root whose services machines run.
func HasServices(view registry.View) bool {
	p, err := placeIn(view)
	return err == nil && p.Services
}

// publish tells all nodes where the root is, if they do not know.
func (r *Root) publish(ctx context.Context, want Place) error {
	want.LocalFiles, want.Storage = r.LocalFiles, storageOf(slices.DeleteFunc(slices.Clone(r.Storage),
		func(s config.Storage) bool { return s.IsRoot() && !want.stored() })) // before the next start
	now, err := placeIn(r.Cluster.Registry().Stale())
	if err == nil && now.same(want) {
		return nil
	}
	if now.Node != 0 && now.Node != want.Node && (machine{r}.alive(now.Node) || now.stored() && !want.stored()) {
		return fmt.Errorf("node %d says that the root is %s: only one node may have `root` in its ssi.toml",
			now.Node, now.source())
	}
	b, err := json.Marshal(want)
	if err != nil {
		return err
	}
	ops := []*registry.Op{registry.PutOp(api.KeyRoot, b, 0)}
	if !want.Ceph { // nobody needs the key of an earlier root
		ops = append(ops, registry.DeleteOp(api.KeyRootSecret))
	}
	if now.CFS != want.CFS { // the disks of nodes come in another way, and all machines start anew
		mounts, err := json.Marshal(r.ownDisks())
		if err != nil {
			return err
		}
		ops = append(ops, registry.PutOp(api.KeyMounts, mounts, 0))
	} else if now.stored() && !want.stored() {
		all, revision, err := mountsIn(r.Cluster.Registry().Stale())
		if err == nil {
			err = r.shareMounts(ctx, slices.DeleteFunc(all, isRoot), revision)
		}
		if err != nil {
			return err
		}
	}
	return r.write(ctx, ops...)
}

// withdraw takes back what an earlier daemon of this node published, unless that goes on without this node.
func (r *Root) withdraw(ctx context.Context) error {
	if now, err := placeIn(r.Cluster.Registry().Stale()); err != nil || now.Node != r.Cluster.Self() || now.stored() {
		return err
	}
	return r.write(ctx, registry.DeleteOp(api.KeyRoot), registry.DeleteOp(api.KeyRootSecret))
}

func (r *Root) write(ctx context.Context, ops ...*registry.Op) error {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	if _, err := r.Cluster.Registry().Txn(ctx, true, nil, ops...); err != nil {
		return fmt.Errorf("tell the others where the root is: %w", err)
	}
	return nil
}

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

// Settled is closed when users of this node have the root that they are to have, or go without for now: what is less
// urgent leaves the machine to that until then.
func (r *Root) Settled() <-chan struct{} { return r.settled }

// Status is what others see of it.
func (r *Root) Status() api.PartInfo {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Refused != nil && r.status.Wrong == "" {
		return api.PartInfo{Does: r.status.Does, Wrong: r.Refused.Error()}
	}
	return r.status
}

func (r *Root) tell(does string, wrong error, todo string) {
	s := api.PartInfo{Does: does}
	if wrong != nil {
		s.Wrong, s.Todo = strings.ReplaceAll(wrong.Error(), "\n", "; "), todo
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if s == r.status {
		return
	}
	r.status = s
	if wrong != nil {
		r.Log.Warn("the shared root", "op", "root", "err", s.Wrong)
	} else if does != "" {
		r.Log.Info("the shared root", "op", "root", "what", does)
	}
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

// announce tells machines without a disk to take their root from servers outside of the cluster.
func (r *Root) announce(ctx context.Context, s config.Servers) error {
	find, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	p := Place{Node: r.Cluster.Self(), Outside: true, Ceph: s.Ceph, Services: r.Services, Path: s.Path}
	for _, host := range s.Hosts {
		found, err := net.DefaultResolver.LookupNetIP(find, "ip", host)
		if err != nil {
			return fmt.Errorf("the server of the root: %w", err)
		}
		for _, a := range found {
			p.Hosts = append(p.Hosts, a.Unmap())
		}
	}
	p.Hosts = p.Hosts[:min(len(p.Hosts), maxHosts)]
	if p.Ceph {
		if err := r.giveKey(ctx); err != nil {
			return err
		}
	}
	if err := r.publish(ctx, p); err != nil {
		return err
	}
	r.tell("machines without a disk have their root from "+p.source(), nil, "")
	return nil
}
