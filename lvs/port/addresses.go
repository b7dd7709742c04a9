package port

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/cluster"
	"ssi/internal/retry"
)

// addressInterval is how often a node looks for its address of the other IP version, while it needs one.
const addressInterval = 2 * time.Second

// address returns this node's address on the interconnect, or none if ctx has ended. It resolves a host name.
func (s *Service) address(ctx context.Context) netip.Addr {
	c := s.c.Cluster
	if _, err := c.Serving().Wait(ctx, func(s cluster.Serving) bool { return s.OK }); err != nil { // it is a member
		return netip.Addr{}
	}
	for range retry.Until(ctx, retryTime, time.Minute) {
		host, _, _ := net.SplitHostPort(c.Members().Load().Get(c.Self()).Info.Addr) // else nothing is found
		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err == nil {
			s.trouble("address", nil)
			return slices.MinFunc(addrs, func(a, b netip.Addr) int { return a.Unmap().Compare(b.Unmap()) }).Unmap()
		}
		s.trouble("address", fmt.Errorf("cannot serve ports without this node's address: %w", err))
	}
	return netip.Addr{}
}

// backendAddresses are the addresses at which the director reaches this node's listeners.
type backendAddresses struct {
	own    netip.Addr // on the interconnect
	other  netip.Addr // of the other IP version, if a virtual address has that version
	needed bool       // a virtual address has the other version
	looked time.Time
}

func (b *backendAddresses) all() []netip.Addr {
	if b.other.IsValid() {
		return []netip.Addr{b.own, b.other}
	}
	return []netip.Addr{b.own}
}

// update finds the address of the other version that the virtual addresses need, and reports whether it has changed.
func (b *backendAddresses) update(vips []netip.Addr) bool {
	i, before := slices.IndexFunc(vips, func(a netip.Addr) bool { return a.Is4() != b.own.Is4() }), b.other
	if b.needed = b.own.IsValid() && i >= 0; !b.needed {
		b.other, b.looked = netip.Addr{}, time.Time{}
	} else if time.Since(b.looked) >= addressInterval {
		if addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL); err == nil { // otherwise at the next interval
			b.other = otherAddress(addrs, b.own, vips[i])
		}
		b.looked = time.Now()
	}
	return b.other != before
}

// otherAddress returns a stable address with the IP version of vip. It prefers the interface of own to the network of
// vip, and returns none if neither has one.
func otherAddress(addrs []netlink.Addr, own, vip netip.Addr) (found netip.Addr) {
	const unstable = unix.IFA_F_TEMPORARY | unix.IFA_F_TENTATIVE | unix.IFA_F_DEPRECATED
	inner := slices.IndexFunc(addrs, func(a netlink.Addr) bool { return a.IP.Equal(own.AsSlice()) })
	for _, a := range addrs {
		p, err := netip.ParsePrefix(a.IPNet.String())
		switch {
		case err != nil || p.Addr().Is4() != vip.Is4() || !p.Addr().IsGlobalUnicast() || a.Flags&unstable != 0:
		case p.IsSingleIP(): // a virtual or service address
		case inner >= 0 && a.LinkIndex == addrs[inner].LinkIndex:
			return p.Addr()
		case p.Contains(vip) && !found.IsValid():
			found = p.Addr()
		}
	}
	return found
}
