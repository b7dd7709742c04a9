package cfs

import (
	"context"
	"errors"
	"net/netip"
	"os"

	"ssi/cfs/cfsd"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/keeper"
)

// CFSStatus is what others see of the role cfs.
func (r *Root) CFSStatus() api.PartInfo {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cfsStatus.Wrong == "" || r.moveStatus.Wrong != "" {
		return r.moveStatus
	}
	return r.cfsStatus
}

// Register adds the methods of CFS to the local socket, and for other nodes.
func (r *Root) Register(s *api.Server) {
	s.Handle(api.MethodCFSStatus, api.Limited(false,
		api.Answers(func(ctx context.Context, _ struct{}) (api.CFSStatus, error) { return r.Role.Status(ctx, true) })))
	s.Handle(api.MethodCFSWho, api.Limited(true, api.Answers(r.Role.Who)))
	s.Handle(api.MethodCFSMove, api.Limited(true, api.Answers(r.move)))
	r.Cluster.Transport().Handle(methodCheck, ics.Unary(r.serveCheck))
	r.Cluster.Transport().Handle(methodBusy, ics.Unary(r.serveBusy))
	r.Cluster.Transport().HandleStream(methodFlush, ics.Streaming(r.serveFlush))
	cfsd.HandleFlushPeers(s, r.flushPeers)
}

// Settled is closed when users of this node have the root that they are to have, or go without for now: what is less
// urgent leaves the machine to that until then.
func (r *Root) Settled() <-chan struct{} { return r.settled }

// Leave keeps the node in the cluster if only its daemon ends: it would be evicted, with programs that use CFS.
func (r *Root) Leave(ctx context.Context) error {
	if machineEnds() {
		_ = os.Remove(keeper.HandOverMark) // PID 1 of an earlier version has not asked
		r.letGo(ctx)
	} else if len(r.Role.Plan().Mounts) > 0 {
		return errors.New("it is in use, and the next daemon goes on with it")
	}
	return nil
}

// Sync returns when the servers' disks have everything that was written on any node.
func (r *Root) Sync(ctx context.Context) error { return r.flushCluster(ctx, "") }

// KernelAddress is where the kernels of other nodes reach this one: in the tunnel if the shared root uses that.
func (r *Root) KernelAddress(ctx context.Context) (at netip.Addr, inTunnel bool, err error) {
	select {
	case <-r.running:
	case <-ctx.Done():
		return at, false, context.Cause(ctx)
	}
	p, err := placeIn(r.Cluster.Registry().Stale())
	if _, disk := config.RootDisk(r.Kind); disk || r.Kind == config.RootNFS || r.Kind == config.RootCFS {
		p.Tunnel = r.Tunnel // it may not have told that yet
	}
	if err == nil && p.Tunnel {
		err = r.tunnel.await(ctx)
	}
	if err != nil {
		return at, false, err
	}
	own := r.own(p.Tunnel)
	if len(own) == 0 {
		return at, false, errors.New("the others know this node by a name, and the kernel needs an address")
	}
	return own[0], p.Tunnel, nil
}
