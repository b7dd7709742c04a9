package kernelnet

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"ssi/cfs/internal/catalog"
	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/tunnel"
	"ssi/internal/id"
)

// setupTimeout limits a wait for the tunnel.
const setupTimeout = 30 * time.Second

// Network provides node addresses and the tunnel.
type Network struct {
	Cluster *cluster.Cluster
	Log     *slog.Logger
	Load    func(module string) error // loads a kernel module from the machine's own root

	open  func()        // opens the tunnel, once
	ready chan struct{} // closed when the tunnel is up

	mu  sync.Mutex
	err error // the tunnel's last error
}

// Start must be called before AwaitTunnel and AwaitPeer. Once opened, the tunnel runs in wg until ctx ends.
func (nw *Network) Start(ctx context.Context, wg *sync.WaitGroup) {
	nw.ready = make(chan struct{})
	ready := sync.OnceFunc(func() { close(nw.ready) })
	nw.open = sync.OnceFunc(func() {
		wg.Go(func() {
			tunnel.Run(ctx, nw.Cluster, nw.Load, ready, func(err error) {
				nw.Log.Warn("cannot set up the tunnel between nodes", "op", "tunnel", "err", err)
				nw.mu.Lock()
				defer nw.mu.Unlock()
				nw.err = err
			})
		})
	})
}

// AwaitTunnel opens the tunnel if necessary, and waits until it is up.
func (nw *Network) AwaitTunnel(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	return nw.awaitReady(ctx)
}

// AwaitPeer is like AwaitTunnel, but also waits until node n answers through the tunnel.
func (nw *Network) AwaitPeer(ctx context.Context, clusterID string, n id.Node) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	if err := nw.awaitReady(ctx); err != nil {
		return err
	}
	return tunnel.Reach(ctx, clusterID, n)
}

func (nw *Network) awaitReady(ctx context.Context) error {
	nw.open()
	select {
	case <-nw.ready:
		return nil
	case <-ctx.Done():
	}
	nw.mu.Lock()
	defer nw.mu.Unlock()
	return errors.Join(nw.err, context.Cause(ctx),
		errors.New("if only nodes can reach the interconnect, you can set `tunnel = false` in ssi.toml"))
}

// OwnAddrs returns Addrs for this node.
func (nw *Network) OwnAddrs(inTunnel bool) []netip.Addr {
	return nw.Addrs(nw.Cluster.Members().Load().Get(nw.Cluster.Self()), inTunnel)
}

// OwnAddr returns the preferred one of OwnAddrs.
func (nw *Network) OwnAddr(inTunnel bool) (netip.Addr, error) {
	if all := nw.OwnAddrs(inTunnel); len(all) > 0 {
		return all[0], nil
	}
	return netip.Addr{}, errors.New("NFS needs this node's IP address, but the node advertises only host names")
}

// Addrs returns the addresses of a node, or its tunnel address if inTunnel is set.
func (nw *Network) Addrs(n member.Node, inTunnel bool) []netip.Addr {
	if inTunnel {
		return []netip.Addr{tunnel.Addr(nw.Cluster.Identity().ID, n.Node)}
	}
	return addresses(n.Info)
}

// addresses returns a node's IP addresses, the preferred one first. It omits host names.
func addresses(i member.Info) []netip.Addr {
	var all []netip.Addr
	for _, at := range append([]string{i.Addr}, i.Others...) {
		host, _, err := net.SplitHostPort(at)
		if err != nil {
			continue
		}
		if a, err := netip.ParseAddr(host); err == nil && !slices.Contains(all, a.Unmap()) {
			all = append(all, a.Unmap())
		}
	}
	return all[:min(len(all), catalog.MaxHosts)]
}

// NFSClients returns the addresses that an NFS server admits. It omits dead nodes, so that they cannot write. In the
// tunnel they remain admitted: the tunnel already drops their packets, so their programs wait instead of getting
// errors. This node is included, because it repeats any mount that another node makes from it.
func (nw *Network) NFSClients(view *member.View, inTunnel bool) []netip.Addr {
	var all []netip.Addr
	for _, n := range view.Nodes {
		if (inTunnel || n.State.Alive()) && !n.Info.Witness {
			all = append(all, nw.Addrs(n, inTunnel)...)
		}
	}
	return all
}
