package detour

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/netconf"
	"ssi/internal/retry"
)

const (
	// routeProtocol marks detours in the main table. It differs from netconf.RouteProtocol, whose routes the network
	// manager removes.
	routeProtocol = 86
	defaultRound  = 500 * time.Millisecond
	// checkEvery is the number of rounds between two comparisons of sockets and routes with the kernel's state.
	checkEvery = 10
)

// Config is the configuration of a Router.
type Config struct {
	Self  id.Node
	Addrs []string // this node's host:port on each interconnect, the first one first
	// Members returns the membership, or nil while it is unknown.
	Members func() *member.View
	Log     *slog.Logger

	round time.Duration // for tests
}

// Router maintains the detours of one node.
type Router struct {
	config Config
	own    []netip.AddrPort

	// Owned by Run.
	sockets map[netip.AddrPort]*echoSocket
	peers   map[id.Node]*peer
	readers sync.WaitGroup

	mu       sync.Mutex
	number   uint64 // of the current round's echoes
	answered map[netip.AddrPort]bool
	status   api.PartInfo
}

type peer struct {
	addrs []netip.AddrPort
	choice
}

// New returns a Router that has not started.
func New(c Config) *Router {
	if c.round == 0 {
		c.round = defaultRound
	}
	return &Router{config: c, own: parse(c.Addrs), sockets: map[netip.AddrPort]*echoSocket{},
		peers: map[id.Node]*peer{}}
}

// parse returns the first address, and those of the others that can lead to it. It ignores host names.
func parse(texts []string) (addrs []netip.AddrPort) {
	for i, text := range texts {
		a, err := netip.ParseAddrPort(text)
		if i == 0 && err != nil {
			return nil
		}
		if err == nil && (i == 0 || a.Addr().Is4() == addrs[0].Addr().Is4()) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// Run tests the networks and maintains the routes until ctx ends. It leaves the routes in place.
func (r *Router) Run(ctx context.Context) error {
	if len(r.own) < 2 {
		<-ctx.Done()
		return nil
	}
	defer r.readers.Wait()
	defer r.closeSockets(nil)
	var socketErr, routeErr error
	for round, changed := 0, false; ; round++ {
		check := round%checkEvery == 0
		if check {
			socketErr = r.openSockets(ctx)
		}
		if view := r.config.Members(); view != nil && (r.follow(view) || changed || check) {
			routeErr = r.route()
			r.report(errors.Join(socketErr, routeErr))
		}
		r.sendEchoes()
		if retry.Pause(ctx, r.config.round) != nil {
			return nil //nolint:nilerr // the daemon is stopping
		}
		changed = r.decide()
	}
}

// openSockets gives each configured address of this node a socket on its current interface.
func (r *Router) openSockets(ctx context.Context) error {
	links, err := linksOf()
	if err != nil {
		return err
	}
	r.closeSockets(links)
	for _, addr := range r.own {
		l, configured := links[addr.Addr()]
		if !configured || r.sockets[addr] != nil {
			continue
		}
		s, failed := listen(ctx, addr, l)
		if err = errors.Join(err, failed); failed == nil {
			r.sockets[addr] = s
			r.readers.Go(func() { s.serve(r.receive) })
		}
	}
	return err
}

// closeSockets closes the sockets whose addresses are no longer on the same links.
func (r *Router) closeSockets(links map[netip.Addr]link) {
	for addr, s := range r.sockets {
		if links[addr.Addr()] != s.link {
			_ = s.conn.Close() // nothing is buffered
			delete(r.sockets, addr)
		}
	}
}

// socketFor returns the socket on the network of addr, or nil.
func (r *Router) socketFor(addr netip.AddrPort) *echoSocket {
	for _, own := range r.own {
		if s := r.sockets[own]; s != nil && s.network.Contains(addr.Addr()) {
			return s
		}
	}
	return nil
}

// follow updates the peers from the membership, and reports whether they have changed.
func (r *Router) follow(view *member.View) (changed bool) {
	peers := map[id.Node]*peer{}
	for _, n := range view.Nodes {
		addrs := parse(append([]string{n.Info.Addr}, n.Info.Others...))
		if n.Node == r.config.Self || len(addrs) < 2 || r.socketFor(addrs[0]) == nil {
			continue
		}
		if peers[n.Node] = r.peers[n.Node]; peers[n.Node] == nil || !slices.Equal(peers[n.Node].addrs, addrs) {
			peers[n.Node] = &peer{addrs, choice{current: installed(addrs), streaks: make([]int, len(addrs))}}
		}
	}
	changed = !maps.Equal(peers, r.peers)
	r.peers = peers
	return changed
}

// installed returns the network of the detour that an earlier daemon has left for a peer, or 0.
func installed(addrs []netip.AddrPort) int {
	routes, err := netlink.RouteGet(addrs[0].Addr().AsSlice())
	if err != nil || len(routes) == 0 {
		return 0
	}
	isGateway := func(a netip.AddrPort) bool { return routes[0].Gw.Equal(a.Addr().AsSlice()) }
	return max(0, slices.IndexFunc(addrs, isGateway))
}

func (r *Router) sendEchoes() {
	number, expected := rand.Uint64(), map[netip.AddrPort]bool{}
	for _, p := range r.peers {
		for i, addr := range p.addrs {
			if p.tests(i) {
				expected[addr] = false
			}
		}
	}
	targets := slices.Collect(maps.Keys(expected))
	r.mu.Lock()
	r.number, r.answered = number, expected
	r.mu.Unlock()
	for _, addr := range targets {
		if s := r.socketFor(addr); s != nil {
			s.send(requestMagic, number, addr)
		}
	}
}

func (r *Router) receive(from netip.AddrPort, number uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, expected := r.answered[from]; expected && number == r.number {
		r.answered[from] = true
	}
}

// decide ends a round, and reports whether any peer needs another route.
func (r *Router) decide() (changed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.peers {
		answered := make([]bool, len(p.addrs))
		for i, addr := range p.addrs {
			answered[i] = r.answered[addr]
		}
		before := p.current
		p.record(answered)
		changed = changed || p.current != before
	}
	return changed
}

// route makes the kernel's detours match the choices.
func (r *Router) route() error {
	present, err := netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Protocol: routeProtocol},
		netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return fmt.Errorf("list the routes: %w", err)
	}
	for n, p := range r.peers {
		first, via := r.socketFor(p.addrs[0]), r.socketFor(p.addrs[p.current])
		if p.current == 0 || first == nil || via == nil {
			continue
		}
		// With the first address as the source, WireGuard's endpoints do not roam to the detour.
		want := netlink.Route{Protocol: routeProtocol, Dst: netlink.NewIPNet(p.addrs[0].Addr().AsSlice()),
			Gw: p.addrs[p.current].Addr().AsSlice(), LinkIndex: via.index,
			Src: first.conn.LocalAddr().(*net.UDPAddr).IP}
		i := slices.IndexFunc(present, func(has netlink.Route) bool { return has.Dst.IP.Equal(want.Dst.IP) })
		if i >= 0 {
			same := present[i].Gw.Equal(want.Gw) && present[i].LinkIndex == want.LinkIndex
			if present = slices.Delete(present, i, i+1); same {
				continue
			}
		}
		// Echoes still arrive on the first network, and the peer's traffic may switch at another time.
		failed := errors.Join(netconf.LoosenReversePath(first.name), netconf.LoosenReversePath(via.name),
			netlink.RouteReplace(&want))
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("route to node %d through %s: %w", n, via.name, failed))
		}
	}
	for _, unused := range present {
		unused.Flags = 0 // the kernel refuses its own RTNH_F_LINKDOWN
		if failed := netlink.RouteDel(&unused); failed != nil {
			err = errors.Join(err, fmt.Errorf("remove the route to %s: %w", unused.Dst.IP, failed))
		}
	}
	return err
}

// report updates the status, and logs a change.
func (r *Router) report(err error) {
	var detoured []string
	for _, n := range slices.Sorted(maps.Keys(r.peers)) {
		if r.peers[n].current != 0 {
			detoured = append(detoured, n.String())
		}
	}
	var status api.PartInfo
	if err != nil {
		status.Wrong = "cannot use the other interconnects: " + strings.ReplaceAll(err.Error(), "\n", "; ")
	} else if len(detoured) > 0 {
		status.Wrong = "the first interconnect does not reach node " + strings.Join(detoured, ", ") +
			"; another one is in use"
		status.Todo = "check its cables and switches; traffic returns automatically"
	}
	r.mu.Lock()
	was := r.status
	r.status = status
	r.mu.Unlock()
	if status != was && status.Wrong != "" {
		r.config.Log.Warn("the interconnects are degraded", "op", "detour", "why", status.Wrong)
	} else if status != was {
		r.config.Log.Info("all traffic uses the first interconnect", "op", "detour")
	}
}

// Status reports the detours that are in use.
func (r *Router) Status() api.PartInfo {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.status
}
