package cfs

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"os"
	"sync"

	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/keeper"
)

// Register adds the CFS methods to the local socket and to the transport.
func (r *Root) Register(s *api.Server) {
	s.Handle(api.MethodCFSStatus, api.Limited(false,
		api.Answers(func(ctx context.Context, _ struct{}) (api.CFSStatus, error) { return r.Role.Status(ctx, true) })))
	s.Handle(api.MethodCFSWho, api.Limited(true, api.Answers(r.Role.Who)))
	r.storage.Register(s)
	r.enforcer.Register()
	r.unmounter.Register()
	r.flusher.Register(s)
}

// Settled returns a channel that is closed once user processes have their root, or have to do without it for now. Less
// urgent boot work waits for it.
func (r *Root) Settled() <-chan struct{} { return r.settled }

// Watch supervises the cfs daemon and takes part in disk moves until ctx ends. It is idle until the node uses CFS.
func (r *Root) Watch(ctx context.Context) error {
	if !r.supervisor.AwaitUse(ctx) {
		return nil
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.storage.RunMoves(ctx) })
	wg.Go(func() { r.mounter.Guards.Run(ctx) })
	wg.Go(func() { r.watchPaths(ctx) })
	r.supervisor.Run(ctx)
	return nil
}

// Fence makes the CFS clients distrust their caches until Serve is called.
func (r *Root) Fence(string) { r.supervisor.Fence() }

// Serve lets the CFS clients continue after Fence.
func (r *Root) Serve() { r.supervisor.Unfence() }

// Gone makes the CFS servers evict a dead node.
func (r *Root) Gone(ctx context.Context, _ id.Node, _ string) error {
	return r.supervisor.EvictDead(ctx)
}

// Leave releases the disks if the machine is shutting down. If only the node daemon exits while CFS is in use, Leave
// returns an error to keep the node in the cluster; otherwise the servers would evict its clients.
func (r *Root) Leave(ctx context.Context) error {
	if supervise.ShuttingDown() {
		_ = os.Remove(keeper.HandOverMark) // an older PID 1 never requests the handover
		r.storage.Release(ctx)
	} else if len(r.Role.Plan().Mounts) > 0 {
		return errors.New("CFS is in use; the node stays in the cluster until its daemon restarts")
	}
	return nil
}

// Status reports the state of the shared root.
func (r *Root) Status() api.PartInfo { return r.status.get() }

// MountStatus reports the mounts that differ from those of other nodes.
func (r *Root) MountStatus() api.PartInfo { return r.enforcer.Status() }

// CFSStatus reports problems with disks and mirrors, or else with the network or the cfs daemon.
func (r *Root) CFSStatus() api.PartInfo {
	return cmp.Or(r.storage.Status(), r.pathStatus(), r.supervisor.Status())
}

// Sync returns when the servers' disks have everything that was written on any node.
func (r *Root) Sync(ctx context.Context) error { return r.flusher.Flush(ctx, "") }

// Syncfs is Sync for the file system with the device number MAJOR:MINOR. It ignores file systems other than CFS.
func (r *Root) Syncfs(ctx context.Context, device string) error {
	return r.flusher.FlushDevice(ctx, device)
}

// TrackMounts is [mounts.Enforcer.Track].
func (r *Root) TrackMounts(ctx context.Context, run func()) ([]string, error) {
	return r.enforcer.Track(ctx, run)
}

// AwaitMounts is [mounts.Enforcer.Await].
func (r *Root) AwaitMounts(ctx context.Context, dirs []string) (warnings []string, err error) {
	return r.enforcer.Await(ctx, dirs)
}

// Unmount handles umount2(2) by the privileged thread tid; see [mounts.Unmounter.Unmount].
func (r *Root) Unmount(ctx context.Context, tid int, path string, flags int) (done bool, err error) {
	return r.unmounter.Unmount(ctx, tid, path, flags)
}

// LoadAny loads a kernel module from the machine's own root, or else from the shared root.
func (r *Root) LoadAny(ctx context.Context, module string) error {
	return r.modules.LoadAny(ctx, module)
}

// ForeignLocks reports whether another program is installed to control the kernel's lock manager.
func (r *Root) ForeignLocks(ctx context.Context) bool { return r.lockManager.Foreign(ctx) }

// OfferLocks loads the kernel's lock manager if the root has programs that use it.
func (r *Root) OfferLocks(ctx context.Context) error { return r.lockManager.LoadIfNeeded(ctx) }

// ReleaseDisks unmounts the file systems that need the lock manager; see [mounts.LockManager.ReleaseDisks].
func (r *Root) ReleaseDisks(ctx context.Context, volumes []string) error {
	r.release() // stops the enforcer, so that other nodes keep their mounts
	return r.lockManager.ReleaseDisks(ctx, volumes)
}

// KernelAddress returns the address at which other kernels reach this node. It is a tunnel address if the shared root
// uses the tunnel.
func (r *Root) KernelAddress(ctx context.Context) (at netip.Addr, inTunnel bool, err error) {
	select {
	case <-r.running:
	case <-ctx.Done():
		return at, false, context.Cause(ctx)
	}
	p, err := catalog.ReadRoot(r.Cluster.Registry().Stale())
	if _, disk := config.RootDisk(r.Kind); disk || r.Kind == config.RootNFS || r.Kind == config.RootCFS {
		p.Tunnel = r.Tunnel // this node may not have published its setting yet
	}
	if err == nil && p.Tunnel {
		err = r.network.AwaitTunnel(ctx)
	}
	if err != nil {
		return at, false, err
	}
	own := r.network.OwnAddrs(p.Tunnel)
	if len(own) == 0 {
		return at, false, errors.New("this node is configured with a host name, but the kernel needs an IP address")
	}
	return own[0], p.Tunnel, nil
}
