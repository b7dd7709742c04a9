package node

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"sync"

	"ssi/backup"
	"ssi/cfs"
	"ssi/cfs/cfsd"
	"ssi/cluster"
	"ssi/cluster/control"
	"ssi/cluster/detour"
	"ssi/cluster/endpoint"
	"ssi/cluster/firewall"
	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/cluster/member"
	"ssi/cluster/tunnel"
	"ssi/init/boot"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/ipc/devshm"
	"ssi/ipc/shared"
	"ssi/lvs"
	"ssi/monitor"
	"ssi/netboot/machine"
	"ssi/node/host"
	"ssi/service"
	"ssi/upgrade"
	"ssi/vproc"
)

// assembly holds the subsystems of a node.
type assembly struct {
	*role
	cluster  *cluster.Cluster
	parts    []Part
	upgrades *upgrade.Agent
	rooted   <-chan struct{} // closed when users have their root

	ready     chan struct{} // closed when the node serves for the first time
	readyOnce sync.Once

	mu     sync.Mutex // serializes fencing; a leaf lock
	served bool       // the node served, or fenced what an earlier daemon left
}

func (a *assembly) add(p Part) { a.parts = append(a.parts, p) }

// assemble creates and connects the subsystems. The caller must close the assembly.
func (n *role) assemble() (a *assembly, err error) {
	a = &assembly{role: n, ready: make(chan struct{})}
	defer func() {
		if err != nil {
			a.close()
		}
	}()
	ident, err := cluster.ReadIdentity(n.cfg.StateDir)
	if err != nil {
		return nil, err
	}
	n.cfg.Name = ident.NameOf(n.cfg.Name)
	self, err := host.Look(n.cfg, ident.Addr, n.machine, n.log)
	if err != nil {
		return nil, err
	}
	var machines *machine.Table
	var root *cfs.Root
	var leases *cfs.Leases
	var space *vproc.Space
	a.cluster, err = cluster.New(cluster.Config{
		Dir: n.cfg.StateDir, RunDir: keeper.RunDir, HooksDir: n.cfg.HooksDir, MaxVoters: n.cfg.MaxVoters, Log: n.log,
		Info: member.Info{Name: self.Name, Addr: self.Addrs[0], Others: self.Addrs[1:], Capable: n.cfg.Capable,
			Classes: n.cfg.Classes},
		Machine:  func() []byte { return self.Encoded(a.status()) },
		Reserved: func(name string) id.Node { return machines.Reserved(name) },
		Ready: func(ctx context.Context) bool {
			space.Adoption().AwaitReserved(ctx)
			return leases.Ready(ctx)
		},
		OnServing: a.onServing, OnGone: a.onGone, InitWork: []func(context.Context){a.init},
		PrepareHook: func(ctx context.Context, cmd *exec.Cmd) error {
			if n.cfg.Root != config.RootCFS { // diskless nodes run hooks in memory, even without the server
				return nil
			}
			return root.HookInRoot(ctx, cmd)
		},
	})
	if err != nil {
		return nil, err
	}
	c := a.cluster
	n.setTalks(c.Transport().InUse)
	local := api.NewServer(n.log)
	local.Version = n.version

	clock, err := host.OpenClock(n.cfg, n.log, c.Self(), self.Addrs[0])
	if err != nil {
		return nil, err
	}
	a.add(Part{Name: "clock", Status: clock.Part, Close: clock.Close, Run: func(ctx context.Context) error {
		clock.Follow(ctx, c.Members(), c.Serving())
		return nil
	}})

	if n.files, err = cfsd.NewControl(n.keep, c.Self()); err != nil {
		return nil, err
	}
	leases = cfs.NewLeases(c, n.files, n.log)
	a.add(Part{Name: "cfs-lease", Run: leases.Run, Status: leases.Status})
	endpoint.Register(local, c)
	io, err := iod.NewControl(n.keep, c, local, n.log)
	if err != nil {
		return nil, err
	}
	shared.Register(local, c.Registry())
	devshm.Register(local, c.Registry())
	a.add(Part{Name: "ipc and devices", Run: io.Run, Status: io.Status, Close: io.Close})
	services := service.New(service.Config{Cluster: c, Shared: n.cfg.Root == config.RootShared, Log: n.log,
		Prepare: func(ctx context.Context) error { return space.InView(ctx, cfs.ShareLogs) }})
	var director *lvs.Director // is set before any part runs
	space, err = vproc.Open(vproc.Config{Keep: n.keep, Exits: &n.exits, Cluster: c, API: local, Log: n.log,
		KeepsContext: keepsContext, LockSources: n.lockSources(), SharedMounts: n.sharedMounts,
		Directs: func() bool { return director.Directs() }, Services: services,
		Desk: io.Desk, SysV: sysvFile, CFS: func() []byte { return cfs.Counters(n.files) }})
	if err != nil {
		return nil, err
	}
	a.add(Part{Name: "process space", Run: space.Serve, Serve: space.Unfence, Fence: space.Fence,
		Gone: space.NodeDown, Status: space.Status, Close: space.Close})
	a.add(Part{Name: "adopted processes", Run: space.Adoption().Run, Status: space.Adoption().Status})
	a.add(Part{Name: "file locks", Run: space.Locks().Run, Status: space.Locks().Status})

	root = a.addRoot(space, local)
	(&backup.Source{Cluster: c, Files: n.files, StateDir: n.cfg.StateDir, Version: n.version}).Register(local)

	a.add(Part{Name: "world", Status: n.worldStatus})
	if os.Getenv(keeper.WorldEnv) != "" { // packages may install a firewall, and ssi owns the network
		guard := &firewall.Guard{Self: c.Self(), Members: c.Members().Get, Current: c.Current().Get,
			Tunnel: tunnel.Name}
		a.add(Part{Name: "firewall", Status: guard.Status, Run: func(ctx context.Context) error {
			if boot.InMemory() { // the netfilter modules are in the shared root
				select {
				case <-root.Settled():
				case <-ctx.Done():
				}
			}
			guard.Run(ctx)
			return nil
		}})
	}
	services.Register(local)
	a.add(Part{Name: "services", Serve: services.Serve, Fence: services.Fence, Gone: services.Gone,
		Status: services.Status, Run: func(ctx context.Context) error {
			services.Run(ctx)
			return nil
		}})

	director = a.addLVS(c, local, space.Loads, services)

	machines = machine.NewTable(c.Registry(), machine.Of(c))
	(&machine.Control{Table: machines}).Register(local)
	boot := n.newNetboot(c, machines, root.Settled())
	a.add(Part{Name: "netboot", Status: boot.Status, Run: func(ctx context.Context) error {
		var wg sync.WaitGroup
		wg.Go(func() { boot.Mirror(ctx) })
		wg.Go(func() { boot.Assist(ctx) })
		if n.cfg.Root == config.RootNFS || n.cfg.Root == config.RootCFS || n.cfg.Root == config.RootStored ||
			upgrade.Happened() {
			wg.Go(func() { boot.Offer(ctx) })
		}
		wg.Wait()
		return nil
	}, Init: func(ctx context.Context, ready func()) {
		ready()
		boot.Work(ctx)
	}})

	kernels := a.addKernels(local, space.InView, boot)

	a.add(Part{Name: "links", Run: func(ctx context.Context) error {
		self.TellLinks(ctx, c)
		return nil
	}})

	detours := detour.New(detour.Config{Self: c.Self(), Addrs: self.Addrs, Log: n.log, Members: func() *member.View {
		if !c.Current().Load() {
			return nil
		}
		return c.Members().Load()
	}})
	a.add(Part{Name: "interconnects", Run: detours.Run, Status: detours.Status})

	methods := &control.Control{
		Cluster: c, Strays: space.Strays, Loads: space.Loads, Time: clock.Status,
		Machines: a.listMachines(machines), Reports: a.reports,
	}
	methods.Register(local)
	orders := control.Orders{Cluster: c, Log: n.log, End: n.end, PrepareKexec: kernels.prepareKexec,
		Drain: a.drainSelf}
	a.add(Part{Name: "orders", Run: func(ctx context.Context) error {
		orders.Run(ctx)
		return nil
	}})
	a.addRollingReboot(local)
	a.upgrades = a.addUpgrade(local)
	view := a.addWeb(monitor.Config{Status: methods.Snapshot, Program: a.upgrades.Status, Director: director.Who},
		self, local)
	a.addReload(local, a.upgrades, view.URL)
	a.add(Part{Name: "daemons", Status: daemonStatus})
	a.add(Part{Name: "identity", Run: a.watchIdentity})
	a.add(Part{Name: "devices", Leave: a.flushDevices})
	a.add(Part{Name: "local socket", Run: func(ctx context.Context) error { return serveLocal(ctx, local, n.local) }})
	return a, nil
}

// addRoot adds the subsystems of the shared root.
func (a *assembly) addRoot(space *vproc.Space, local *api.Server) *cfs.Root {
	container := cfs.Takes(a.cfg.Root) && a.machine == nil
	root := cfs.New(cfs.Config{Kind: a.cfg.Root, Refused: a.refused, Tunnel: a.cfg.Tunnel,
		Services: a.cfg.Machine.Services, LocalFiles: a.cfg.LocalFiles, Storage: a.cfg.Storage, Container: container,
		Memory: container || a.machine != nil && boot.InMemory(), Cluster: a.cluster, Role: a.files,
		Load: a.machine.Load, Disks: a.machine.Settled, View: space.InView, Renew: a.restartSpawn,
		StateDir: a.cfg.StateDir, Log: a.log})
	if b := beneath(a.cfg); b != nil {
		root.Protect = b.ProtectAll
	}
	a.rooted = root.Settled()
	space.Storage = root
	root.Register(local)
	a.cluster.Transport().HandleApart(ics.Apart, a.files.Accept)
	a.add(Part{Name: "cfs", Run: root.Watch, Serve: root.Serve, Fence: root.Fence, Gone: root.Gone, Leave: root.Leave,
		Status: root.CFSStatus})
	a.add(a.lockManager(root))
	a.add(Part{Name: "mounts", Status: root.MountStatus})
	a.add(Part{Name: "root", Status: root.Status, Run: func(ctx context.Context) error {
		root.Run(ctx)
		return nil
	}})
	return root
}

// close undoes assemble, in reverse order.
func (a *assembly) close() {
	for _, p := range slices.Backward(a.parts) {
		if p.Close != nil {
			p.Close()
		}
	}
	if a.cluster != nil {
		_ = a.cluster.Transport().Close() // always nil; closed already if the cluster ran
	}
}
