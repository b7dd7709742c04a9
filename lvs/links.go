package lvs

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"ssi/cluster/member"
)

// links are the interfaces that a director needs.
type links struct {
	of      map[netip.Addr]*net.Interface // where each virtual address, and the gateway, is asked for
	gateway string                        // that of the gateway, if there is one
	sync    string                        // that of the interconnect
}

// links finds them on this node. An error is why it cannot direct.
func (s settings) links(self member.Info) (l links, err error) {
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
	own, _ := netip.ParseAddrPort(self.Addr) // a name is in no network
	inner, _ := find(all, "", own.Addr())
	l.sync = cmp.Or(inner, l.of[s.vips[0]]).Name
	return l, nil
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
func admitForwarded(self member.Info, vip netip.Addr) error {
	const strict, loose = "1", "2"
	all, err := net.Interfaces()
	own, _ := netip.ParseAddrPort(self.Addr) // a name is in no network
	inner, _ := find(all, "", own.Addr())
	if inner == nil {
		return err
	}
	if outer, _ := find([]net.Interface{*inner}, "", vip); outer != nil {
		return nil
	}
	path := func(link string) string { return "/proc/sys/net/ipv4/conf/" + link + "/rp_filter" }
	mode := func(link string) string {
		text, _ := os.ReadFile(path(link)) // the interface is gone
		return strings.TrimSpace(string(text))
	}
	if max(mode("all"), mode(inner.Name)) != strict { // as the kernel combines them
		return nil
	}
	if err := os.WriteFile(path(inner.Name), []byte(loose), 0); err != nil {
		return fmt.Errorf("accept forwarded packets: %w", err)
	}
	return nil
}
