package lvs

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"ssi/cluster/member"
	"ssi/internal/netconf"
	"ssi/lvs/ipvs"
)

// links are the interfaces that a director needs.
type links struct {
	of      map[netip.Addr]*net.Interface // where each virtual address, and the gateway, is asked for
	gateway string                        // that of the gateway, if there is one
	sync    ipvs.Channel
}

// links finds them on this node. An error is why it cannot direct.
func (s settings) links(self member.Info, peers []member.Node) (l links, err error) {
	all, err := net.Interfaces()
	if err != nil {
		return l, fmt.Errorf("list the interfaces: %w", err)
	}
	all = slices.DeleteFunc(all, func(i net.Interface) bool { return len(i.HardwareAddr) != 6 })
	l.of = map[netip.Addr]*net.Interface{}
	for _, vip := range s.vips {
		if l.of[vip], err = find(all, s.Interface, vip); err != nil {
			return l, err
		}
	}
	if gateway, none := netip.ParseAddr(s.Gateway); none == nil {
		if l.of[gateway], err = find(all, "", gateway); err != nil {
			return l, err
		}
		l.gateway = l.of[gateway].Name
	}
	l.sync = s.syncChannel(all, self, peers)
	return l, nil
}

// syncChannel returns that of the interconnect. It uses IPv6 if that and the virtual addresses have nothing else.
func (s settings) syncChannel(all []net.Interface, self member.Info, peers []member.Node) ipvs.Channel {
	own, _ := netip.ParseAddrPort(self.Addr) // a name is in no network
	inner, _ := find(all, "", own.Addr())
	outer, _ := find(all, s.Interface, s.vips[0]) // a backend needs none
	ch := ipvs.Channel{Link: cmp.Or(inner, outer, &net.Interface{}).Name, SyncID: s.vips[0].As16()[15],
		IPv6: own.Addr().Is6() && !slices.ContainsFunc(s.vips, netip.Addr.Is4)}
	if len(self.Others) > 0 {
		ch.Link = cmp.Or(busiestLink(all, peers), ch.Link)
	}
	return ch
}

// busiestLink returns the interface that carries the routes to most of the peers, or "". That is another interconnect
// while the first one has failed (package cluster/detour).
func busiestLink(all []net.Interface, peers []member.Node) (name string) {
	counts, most := map[int]int{}, 0
	for _, n := range peers {
		if addr, err := netip.ParseAddrPort(n.Info.Addr); err == nil && n.State.Alive() {
			if routes, err := netlink.RouteGet(addr.Addr().AsSlice()); err == nil && len(routes) > 0 {
				counts[routes[0].LinkIndex]++
			}
		}
	}
	for _, link := range all {
		if counts[link.Index] > most {
			name, most = link.Name, counts[link.Index]
		}
	}
	return name
}

// find is the interface of a name, or without one the first that is in the network of addr.
func find(all []net.Interface, name string, addr netip.Addr) (*net.Interface, error) {
	i := slices.IndexFunc(all, func(link net.Interface) bool {
		if name != "" {
			return link.Name == name
		}
		own, _ := link.Addrs() // it has gone
		return slices.ContainsFunc(own, func(a net.Addr) bool {
			network, ok := a.(*net.IPNet)
			return ok && network.Contains(addr.AsSlice())
		})
	})
	switch {
	case i < 0 && name != "":
		return nil, errors.New("there is no Ethernet interface " + name)
	case i < 0:
		return nil, fmt.Errorf("no interface is in the network of %s", addr)
	case all[i].Flags&net.FlagRunning == 0:
		return nil, fmt.Errorf("%s is down", all[i].Name)
	}
	return &all[i], nil
}

// admitForwarded lets a node accept the packets that a director routes to it over a separate interconnect. Strict
// reverse-path filtering drops them, because the replies leave by another interface.
func admitForwarded(self member.Info, vip netip.Addr) (err error) {
	for _, inner := range interconnects(self) {
		if outer, _ := find([]net.Interface{inner}, "", vip); outer == nil {
			err = errors.Join(err, netconf.LoosenReversePath(inner.Name))
		}
	}
	return err
}

// interconnects returns the running interfaces that have the node's addresses.
func interconnects(self member.Info) (found []net.Interface) {
	all, _ := net.Interfaces() // settings.links reports errors
	for _, text := range append([]string{self.Addr}, self.Others...) {
		own, _ := netip.ParseAddrPort(text) // a name is in no network
		if link, _ := find(all, "", own.Addr()); link != nil {
			found = append(found, *link)
		}
	}
	return found
}
