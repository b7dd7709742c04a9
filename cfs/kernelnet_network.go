package cfs

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"ssi/cluster/member"
	"ssi/cluster/tunnel"
	"ssi/internal/id"
)

// openTime is how long the tunnel may take to come up.
const openTime = 30 * time.Second

// opening is the tunnel between the nodes, which begins when somebody needs it.
type opening struct {
	begin func()
	ready chan struct{}

	mu  sync.Mutex
	err error // why it is not there
}

// open prepares the tunnel; wg waits for its end with ctx.
func (r *Root) open(ctx context.Context, wg *sync.WaitGroup) *opening {
	o := &opening{ready: make(chan struct{})}
	ready := sync.OnceFunc(func() { close(o.ready) })
	o.begin = sync.OnceFunc(func() {
		wg.Go(func() {
			tunnel.Run(ctx, r.Cluster, r.Load, ready, func(err error) {
				r.Log.Warn("the tunnel between the nodes", "op", "tunnel", "err", err)
				o.mu.Lock()
				defer o.mu.Unlock()
				o.err = err
			})
		})
	})
	return o
}

// await has the tunnel opened and waits for it.
func (o *opening) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	return o.opened(ctx)
}

// reach does the same, and waits until a node answers at its other end.
func (o *opening) reach(ctx context.Context, clusterID string, n id.Node) error {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	if err := o.opened(ctx); err != nil {
		return err
	}
	return tunnel.Reach(ctx, clusterID, n)
}

func (o *opening) opened(ctx context.Context) error {
	o.begin()
	select {
	case <-o.ready:
		return nil
	case <-ctx.Done():
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return errors.Join(o.err, context.Cause(ctx),
		errors.New("`tunnel = false` in ssi.toml does without, where nobody else reaches the interconnect"))
}

// own is the addresses of this node, or that in the tunnel.
func (r *Root) own(inTunnel bool) []netip.Addr {
	return r.reach(r.Cluster.Members().Load().Get(r.Cluster.Self()), inTunnel)
}

func (r *Root) reach(n member.Node, inTunnel bool) []netip.Addr {
	if inTunnel {
		return []netip.Addr{tunnel.Addr(r.Cluster.Identity().ID, n.Node)}
	}
	return addresses(n.Info)
}

// addresses is where a node is, the preferred one first. Names are left out: nodes tell addresses.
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
	return all[:min(len(all), maxHosts)]
}

// clients is the addresses of the nodes that are alive: one that was declared dead writes nothing more. In the tunnel
// it cannot be heard then, so its programs wait until it is back; a refusal would be an error for them. This node is
// one of them: what another one mounts from here, it mounts, too.
func (r *Root) clients(view *member.View, inTunnel bool) []netip.Addr {
	var all []netip.Addr
	for _, n := range view.Nodes {
		if (inTunnel || n.State.Alive()) && !n.Info.Witness {
			all = append(all, r.reach(n, inTunnel)...)
		}
	}
	return all
}
