package lvs

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/cluster/member"
)

// With masquerading, the backends send their replies to the gateway, an address that follows the director.

// bypassProtocol marks the routes of bypassGateway.
const bypassProtocol = 87

// enableForwarding lets the director route the backends' replies, which may arrive on any interconnect.
func enableForwarding(self member.Info, gatewayLink string, ipv6 bool) error {
	paths := []string{"ipv6/conf/all"} // IPv6 forwards on all interfaces or on none (ip6_forward)
	if !ipv6 {
		paths = []string{"ipv4/conf/" + gatewayLink}
		for _, link := range interconnects(self) {
			paths = append(paths, "ipv4/conf/"+link.Name)
		}
	}
	for _, path := range paths {
		if err := os.WriteFile("/proc/sys/net/"+path+"/forwarding", []byte("1"), 0); err != nil {
			return fmt.Errorf("enable forwarding on the gateway: %w", err)
		}
	}
	return nil
}

// ignoreRedirects keeps a backend from sending its IPv6 replies past the director. The director cannot be kept from
// suggesting that when it reaches a client over the backends' link. IPv4 ignores such redirects, because they do not
// come from the gateway's address.
func ignoreRedirects(gateway netip.Addr) error {
	all, err := net.Interfaces()
	if link, _ := find(all, "", gateway); link != nil && gateway.Is6() { // else this node cannot use the gateway
		err = os.WriteFile("/proc/sys/net/ipv6/conf/"+link.Name+"/accept_redirects", []byte("0"), 0)
	}
	if err != nil {
		return fmt.Errorf("ignore redirects from the gateway: %w", err)
	}
	return nil
}

// bypassGateway maintains a preferred copy of each route through gateway while a detour leads to the director, which
// is in the same network (package cluster/detour). Otherwise, also without a valid gateway, it removes the copies.
func bypassGateway(gateway, director netip.Addr) error {
	routes, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list the routes: %w", err)
	}
	var wanted []netlink.Route
	if detour, found := detourTo(gateway, director); found {
		for _, r := range routes {
			if r.Gw.Equal(gateway.AsSlice()) {
				r = netlink.Route{Protocol: bypassProtocol, Dst: r.Dst, Priority: r.Priority, Gw: detour.Gw,
					LinkIndex: detour.LinkIndex, Src: detour.Src}
				if gateway.Is6() { // IPv6 would spread the traffic over routes with equal metrics
					r.Priority = max(r.Priority-1, 1)
				}
				wanted = append(wanted, r)
			}
		}
	}
	for _, has := range routes {
		i := slices.IndexFunc(wanted, func(r netlink.Route) bool {
			return r.Dst.String() == has.Dst.String() && r.Gw.Equal(has.Gw) && r.Priority == has.Priority
		})
		if i >= 0 {
			wanted = slices.Delete(wanted, i, i+1)
		} else if has.Protocol == bypassProtocol {
			has.Flags = 0 // the kernel refuses its own RTNH_F_LINKDOWN
			err = errors.Join(err, netlink.RouteDel(&has))
		}
	}
	for _, r := range wanted {
		if failed := netlink.RouteAddEcmp(&r); !errors.Is(failed, unix.EEXIST) { // it goes before equal IPv4 routes
			err = errors.Join(err, failed)
		}
	}
	if err != nil {
		return fmt.Errorf("route replies to the director over another interconnect: %w", err)
	}
	return nil
}

// detourTo returns the route to the director, if that avoids the network which it shares with the gateway.
func detourTo(gateway, director netip.Addr) (netlink.Route, bool) {
	if !gateway.IsValid() || !director.IsValid() || gateway.Is4() != director.Is4() {
		return netlink.Route{}, false
	}
	direct, _ := netlink.RouteGet(gateway.AsSlice()) // there may be no route
	routes, _ := netlink.RouteGet(director.AsSlice())
	if len(direct) == 0 || len(routes) == 0 || routes[0].Gw == nil || !routes[0].Src.Equal(direct[0].Src) {
		return netlink.Route{}, false
	}
	return routes[0], routes[0].LinkIndex != direct[0].LinkIndex
}
