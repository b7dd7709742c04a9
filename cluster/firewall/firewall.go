// Package firewall prevents the distribution's firewall from blocking traffic between nodes.
//
// In netfilter a packet must pass every base chain, so a separate table cannot admit it. Instead, the table "ssi"
// marks inter-node packets, and a rule that accepts the mark is inserted first in every other chain that filters
// input or output. iptables(8) can parse that rule. If no chain filters, nothing is added.
//
// Run starts one goroutine, which receives change notifications, and waits for it. The leaf lock Guard.mu guards the
// data that Status returns.
//
// Only nf_tables is supported, which includes Debian's iptables(8). iptables-legacy and tables locked by their
// owning program are not.
//
// The package must never remove another program's rule, or open a service to an address that is not a node's.
package firewall

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// calmTime is the least time between two looks: firewalls are made rule by rule. It is far below any lease.
	calmTime = 50 * time.Millisecond
	// lookTime is the most, and that between two tries where the kernel has no netfilter yet.
	lookTime = 30 * time.Second
)

// Guard is that of one node.
type Guard struct {
	Self id.Node
	// Members tells who they are, and when that changes.
	Members func() (*member.View, <-chan struct{})
	Tunnel  string // the interface that has nothing but nodes
	// Current, if set, reports whether Members is up to date, and when that changes. Until then, the rules of a
	// previous daemon stay.
	Current func() (bool, <-chan struct{})

	mu    sync.Mutex
	wrong error
}

// Run keeps the way open until ctx ends. The rules stay.
func (g *Guard) Run(ctx context.Context) {
	var news *netlink.Conn
	for range retry.Until(ctx, time.Second, lookTime) {
		var err error
		if news, err = netlink.Dial(unix.NETLINK_NETFILTER,
			&netlink.Config{Groups: 1 << (unix.NFNLGRP_NFTABLES - 1)}); err == nil {
			break
		}
	}
	if news == nil {
		return
	}
	changed := make(chan struct{}, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer func() { _ = news.Close() }()
	wg.Go(func() {
		for ctx.Err() == nil {
			if _, err := news.Receive(); err != nil { // there were more changes than the socket holds
				_ = retry.Pause(ctx, calmTime)
			}
			select {
			case changed <- struct{}{}:
			default:
			}
		}
	})
	var rules rules
	for ; ctx.Err() == nil; _ = retry.Pause(ctx, calmTime) {
		current, caughtUp := true, (<-chan struct{})(nil)
		if g.Current != nil {
			current, caughtUp = g.Current()
		}
		view, members := g.Members()
		err := rules.keep(g.waysOf(view), current)
		g.mu.Lock()
		g.wrong = err
		g.mu.Unlock()
		select {
		case <-ctx.Done():
		case <-changed:
		case <-members:
		case <-caughtUp:
		case <-time.After(lookTime):
		}
	}
}

// ways is what must stay open.
type ways struct {
	tunnel string
	links  []string     // the interconnects of this node
	nodes  []netip.Addr // also of those that are down: they may come back
}

func (g *Guard) waysOf(view *member.View) ways {
	w := ways{tunnel: g.Tunnel}
	for _, n := range view.Nodes {
		for _, text := range append([]string{n.Info.Addr}, n.Info.Others...) {
			at, err := netip.ParseAddrPort(text)
			if err != nil {
				continue // a name, which may mean another machine tomorrow
			}
			addr := at.Addr().Unmap().WithZone("")
			if n.Node == g.Self {
				w.links = append(w.links, linksOf(addr)...)
			} else if !slices.Contains(w.nodes, addr) {
				w.nodes = append(w.nodes, addr)
			}
		}
	}
	return w
}

// linksOf is the interfaces that have an address.
func linksOf(addr netip.Addr) (names []string) {
	all, _ := net.Interfaces() // the next look may find them
	for _, i := range all {
		addrs, _ := i.Addrs()
		if slices.ContainsFunc(addrs, func(a net.Addr) bool {
			return strings.HasPrefix(a.String(), addr.String()+"/")
		}) {
			names = append(names, i.Name)
		}
	}
	return names
}

// Status is what others see of it.
func (g *Guard) Status() api.PartInfo {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.wrong == nil {
		return api.PartInfo{}
	}
	return api.PartInfo{Wrong: fmt.Sprintf("a firewall may cut this node off: %v", g.wrong),
		Todo: fmt.Sprintf("allow traffic from the other nodes and on interface %s", g.Tunnel)}
}
