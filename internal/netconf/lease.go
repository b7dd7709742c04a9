package netconf

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"

	"ssi/internal/config"
)

const (
	maxLeaseRoutes = 32
	minMTU         = 1280 // below it an interface has no IPv6 (RFC 8200, section 5)
	// minLease is the shortest lease taken: below it nothing but renewing would
	// happen.
	minLease = 4 * time.Second
	// forever is the lease time without end (RFC 2131, 3.3).
	forever = 0xffffffff * time.Second
)

// Lease is what a DHCP server said.
type Lease struct {
	Addr   netip.Prefix
	Router netip.Addr // of the default route; invalid: none
	Routes []Route    // further ones (RFC 3442); link and metric are empty
	DNS    []netip.Addr
	Domain string
	MTU    int // 0: that of the interface
	Server netip.Addr

	Start  time.Time     // when it was asked for
	Length time.Duration // 0 is forever
	Renew  time.Duration // after Start: ask the server (T1)
	Rebind time.Duration // after Start: ask every server (T2)

	ack *dhcpv4.DHCPv4 // to renew it
}

// Valid reports whether there is an address.
func (l Lease) Valid() bool { return l.Addr.IsValid() }

// left is the lifetime in seconds, rounded up: 0 is forever, -1 over.
func (l Lease) left(now time.Time) int {
	if l.Length == 0 {
		return 0
	}
	left := l.Length - now.Sub(l.Start)
	if left <= 0 {
		return -1
	}
	return int((left + time.Second - 1) / time.Second)
}

// parseLease reads the message by which a server gives an address (RFC 2131
// DHCPACK). Its bytes come from whoever answered first: what makes no sense is
// an error, or left away where one can do without.
func parseLease(ack *dhcpv4.DHCPv4, start time.Time) (Lease, error) {
	l := Lease{Start: start, ack: ack}
	addr, ok := ipv4(ack.YourIPAddr)
	if !ok {
		return Lease{}, fmt.Errorf("it offered %v, which is not a host address", ack.YourIPAddr)
	}
	mask := ack.SubnetMask()
	if mask == nil { // option 1 may be left away (RFC 2132, 3.3): then the class of the address counts
		mask = ack.YourIPAddr.DefaultMask()
	}
	ones, bits := mask.Size()
	if bits != 32 || ones == 0 {
		return Lease{}, fmt.Errorf("it offered %s with the invalid netmask %v", addr, mask)
	}
	l.Addr = netip.PrefixFrom(addr, ones)
	if l.Server, ok = ipv4(ack.ServerIdentifier()); !ok {
		return Lease{}, fmt.Errorf("it sent no server identifier")
	}
	l.setTimes(ack)
	if l.Length != 0 && l.Length < minLease {
		return Lease{}, fmt.Errorf("it leases %s for only %s; the minimum is %s", addr, l.Length, minLease)
	}
	// With classless routes, the router does not count (RFC 3442).
	for _, r := range ack.ClasslessStaticRoute() {
		l.addRoute(r)
	}
	if routers := ack.Router(); len(routers) > 0 && len(l.Routes) == 0 && !l.Router.IsValid() {
		if r, ok := ipv4(routers[0]); ok && r != addr {
			l.Router = r
		}
	}
	for _, ip := range ack.DNS() {
		if a, ok := ipv4(ip); ok && len(l.DNS) < config.MaxDNS && !slices.Contains(l.DNS, a) {
			l.DNS = append(l.DNS, a)
		}
	}
	// Some servers count the NUL of their language, or write the dot of the root.
	if d := strings.TrimSuffix(strings.TrimRight(ack.DomainName(), "\x00"), "."); config.CheckDomain(d) == nil {
		l.Domain = d
	}
	// Where others have longer packets, this machine takes them, too (RFC 2132, 5.1).
	if b := ack.Options.Get(dhcpv4.OptionInterfaceMTU); len(b) == 2 {
		if mtu := int(binary.BigEndian.Uint16(b)); mtu >= minMTU {
			l.MTU = mtu
		}
	}
	return l, nil
}

// setTimes reads the times of a lease, with the defaults of RFC 2131, 4.4.5.
func (l *Lease) setTimes(ack *dhcpv4.DHCPv4) {
	length := ack.IPAddressLeaseTime(time.Hour)
	if length >= forever {
		return
	}
	l.Length = length
	l.Renew = ack.IPAddressRenewalTime(length / 2)
	l.Rebind = ack.IPAddressRebindingTime(length - length/8)
	if l.Renew <= 0 || l.Renew >= l.Rebind || l.Rebind >= length {
		l.Renew, l.Rebind = length/2, length-length/8
	}
}

func (l *Lease) addRoute(r *dhcpv4.Route) {
	if r == nil || r.Dest == nil {
		return
	}
	to, ok := netip.AddrFromSlice(r.Dest.IP.To4())
	ones, bits := r.Dest.Mask.Size()
	if !ok || bits != 32 {
		return
	}
	route := Route{To: netip.PrefixFrom(to, ones).Masked()}
	via, ok := ipv4(r.Router)
	if ok {
		route.Via = via
	} else if !r.Router.IsUnspecified() { // 0.0.0.0: directly on the link
		return
	}
	switch {
	case via == l.Addr.Addr():
	case ones == 0 && ok:
		l.Router = via
	case ones > 0 && !to.IsLoopback() && !to.IsMulticast() && len(l.Routes) < maxLeaseRoutes:
		l.Routes = append(l.Routes, route)
	}
}

// ipv4 takes an address that a host can have.
func ipv4(ip net.IP) (netip.Addr, bool) {
	a, ok := netip.AddrFromSlice(ip.To4())
	if !ok || a.IsUnspecified() || a.IsLoopback() || a.IsMulticast() || a.As4()[0] >= 240 || a.As4()[0] == 0 {
		return netip.Addr{}, false
	}
	return a, true
}

// step is what to do with a lease.
type step int

const (
	renew  step = iota // ask its server
	rebind             // ask every server
	expire             // give it up
)

// next is what to do with a lease next, and when, counted from its start, as
// RFC 2131, 4.4.5 says: after a request in vain the next one is sent after half
// of the time that is left. The lease has an end.
func (l Lease) next(elapsed time.Duration) (step, time.Duration) {
	// The RFC has a least time of 60 s; short leases need a shorter one.
	least := min(max(l.Length/60, time.Second), time.Minute)
	switch {
	case elapsed < l.Renew:
		return renew, l.Renew
	case elapsed < l.Rebind:
		if at := elapsed + max((l.Rebind-elapsed)/2, least); at < l.Rebind {
			return renew, at
		}
		return rebind, l.Rebind
	case elapsed < l.Length:
		if at := elapsed + max((l.Length-elapsed)/2, least); at < l.Length {
			return rebind, at
		}
	}
	return expire, l.Length
}
