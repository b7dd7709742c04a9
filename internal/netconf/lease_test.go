package netconf

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"

	"ssi/internal/config"
	"ssi/internal/testkit"
)

func ackFor(t testing.TB, modifiers ...dhcpv4.Modifier) *dhcpv4.DHCPv4 {
	t.Helper()
	m, err := dhcpv4.New(append([]dhcpv4.Modifier{
		dhcpv4.WithMessageType(dhcpv4.MessageTypeAck), dhcpv4.WithYourIP(net.IPv4(10, 0, 0, 9)), dhcpv4.WithNetmask(net.CIDRMask(24, 32)),
		dhcpv4.WithServerIP(net.IPv4(10, 0, 0, 1)), dhcpv4.WithOption(dhcpv4.OptServerIdentifier(net.IPv4(10, 0, 0, 1))), dhcpv4.WithLeaseTime(3600),
	}, modifiers...)...)
	testkit.Must(t, err)
	return m
}

func TestParseLease(t *testing.T) {
	_, ten, _ := net.ParseCIDR("10.7.0.0/16")
	l, err := parseLease(ackFor(t, dhcpv4.WithRouter(net.IPv4(10, 0, 0, 254), net.IPv4(10, 0, 0, 253)),
		dhcpv4.WithDNS(net.IPv4(1, 1, 1, 1), net.IPv4(1, 1, 1, 1), net.IPv4(224, 0, 0, 1), net.IPv4(1, 1, 1, 2)), dhcpv4.WithOption(dhcpv4.OptDomainName("rack.example"))), time.Now())
	testkit.Must(t, err)
	if l.Addr.String() != "10.0.0.9/24" || l.Router.String() != "10.0.0.254" || len(l.DNS) != 2 || l.Domain != "rack.example" || l.Renew != 30*time.Minute || l.Rebind != 52*time.Minute+30*time.Second {
		t.Errorf("%+v", l)
	}
	// RFC 3442: with classless routes, the router does not count.
	l, err = parseLease(ackFor(t, dhcpv4.WithRouter(net.IPv4(10, 0, 0, 254)), dhcpv4.WithOption(dhcpv4.OptClasslessStaticRoute(&dhcpv4.Route{Dest: ten, Router: net.IPv4(10, 0, 0, 7)}))), time.Now())
	if err != nil || l.Router.IsValid() || len(l.Routes) != 1 || l.Routes[0].To.String() != "10.7.0.0/16" || l.Routes[0].Via.String() != "10.0.0.7" {
		t.Errorf("%+v, %v", l, err)
	}
	if l, err := parseLease(ackFor(t, dhcpv4.WithLeaseTime(0xffffffff)), time.Now()); err != nil || l.Length != 0 || l.left(time.Now().Add(time.Hour)) != 0 {
		t.Errorf("a lease forever: %+v, %v", l, err)
	}
	if l, err := parseLease(ackFor(t, dhcpv4.WithOption(dhcpv4.OptDomainName("a\nnameserver 6.6.6.6"))), time.Now()); err != nil || l.Domain != "" {
		t.Errorf("a domain of two lines: %+v, %v", l, err)
	}
	for _, name := range []string{"rack.example.", "rack.example\x00", "rack.example.\x00\x00"} {
		if l, err := parseLease(ackFor(t, dhcpv4.WithOption(dhcpv4.OptDomainName(name))), time.Now()); err != nil || l.Domain != "rack.example" {
			t.Errorf("the domain %q: %+v, %v", name, l, err)
		}
	}
	for mtu, want := range map[string]int{"\x23\x28": 9000, "\x04\xff": 0, "\x23": 0} {
		if l, err := parseLease(ackFor(t, dhcpv4.WithOption(dhcpv4.OptGeneric(dhcpv4.OptionInterfaceMTU, []byte(mtu)))), time.Now()); err != nil || l.MTU != want {
			t.Errorf("the MTU %x: %+v, %v", mtu, l, err)
		}
	}
	bare := ackFor(t)
	delete(bare.Options, dhcpv4.OptionSubnetMask.Code())
	if l, err := parseLease(bare, time.Now()); err != nil || l.Addr.String() != "10.0.0.9/8" {
		t.Errorf("without a netmask the class counts: %+v, %v", l, err)
	}
	for says, m := range map[string]dhcpv4.Modifier{
		"not a host address":   dhcpv4.WithYourIP(net.IPv4(127, 0, 0, 1)),
		"invalid netmask":      dhcpv4.WithNetmask(net.IPMask{255, 0, 255, 0}),
		"for only 1s":          dhcpv4.WithLeaseTime(1),
		"no server identifier": dhcpv4.WithOption(dhcpv4.OptServerIdentifier(net.IPv4bcast)),
	} {
		if _, err := parseLease(ackFor(t, m), time.Now()); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", says, err)
		}
	}
}

// Classless routes count in whatever order a server has them, the default route behind
// more than are taken too.
func TestRoutesInAnyOrder(t *testing.T) {
	route := func(to, via string) *dhcpv4.Route {
		_, dest, err := net.ParseCIDR(to)
		testkit.Must(t, err)
		return &dhcpv4.Route{Dest: dest, Router: net.ParseIP(via).To4()}
	}
	first, last, link := route("0.0.0.0/0", "10.9.9.9"), route("0.0.0.0/0", "10.9.9.9"), route("10.9.9.9/32", "0.0.0.0")
	many := []*dhcpv4.Route{link}
	for i := range 2 * maxLeaseRoutes {
		many = append(many, route(netip.PrefixFrom(netip.AddrFrom4([4]byte{172, 16, byte(i), 0}), 24).String(), "10.0.0.7"))
	}
	for _, routes := range [][]*dhcpv4.Route{{first, link}, {link, last}, append(many, last)} {
		l, err := parseLease(ackFor(t, dhcpv4.WithOption(dhcpv4.OptClasslessStaticRoute(routes...))), time.Now())
		if err != nil || l.Router.String() != "10.9.9.9" || len(l.Routes) == 0 || len(l.Routes) > maxLeaseRoutes || l.Routes[0].To.String() != "10.9.9.9/32" {
			t.Errorf("%d routes: %+v, %v", len(routes), l, err)
		}
	}
}

// Options that had no place among the others are read in the fields that a server put
// them into.
func TestOverload(t *testing.T) {
	m := ackFor(t).ToBytes()
	copy(m[fileAt:], []byte{15, 12, 'r', 'a', 'c', 'k', '.', 'e', 'x', 'a', 'm', 'p', 'l', 'e', optEnd})
	copy(m[snameAt:], []byte{optPad, 3, 4, 10, 0, 0, 254, optEnd})
	fold := func(overload byte) []byte {
		end := len(m) - 1
		for m[end] == optPad {
			end--
		}
		return append(append([]byte(nil), m[:end]...), optOverload, 1, overload, optEnd)
	}
	for overload, want := range map[byte]string{1: "rack.example invalid IP", 2: " 10.0.0.254", 3: "rack.example 10.0.0.254"} {
		ack, err := dhcpv4.FromBytes(unfold(fold(overload)))
		testkit.Must(t, err)
		l, err := parseLease(ack, time.Now())
		if got := l.Domain + " " + l.Router.String(); err != nil || got != want {
			t.Errorf("overload %d: %q, %v; want %q", overload, got, err, want)
		}
	}
	damaged := fold(1)
	damaged[fileAt+1] = 255
	if got := unfold(damaged); !slices.Equal(got, damaged) {
		t.Error("a damaged message was changed")
	}
}

// FuzzUnfold: whatever comes, the result is no longer than what came and its options
// are in one place.
func FuzzUnfold(f *testing.F) {
	f.Add(append(ackFor(f).ToBytes(), optOverload, 1, 3, optEnd))
	f.Fuzz(func(t *testing.T, b []byte) {
		out := unfold(slices.Clone(b))
		if len(out) > len(b)+192 {
			t.Errorf("%d bytes became %d", len(b), len(out))
		}
		if again := unfold(slices.Clone(out)); !slices.Equal(again, out) {
			t.Errorf("%x became %x, then %x", b, out, again)
		}
	})
}

// From the first half of a lease to its end, asked in vain: the steps follow
// each other, come closer, and are few.
func TestLeaseSteps(t *testing.T) {
	for _, length := range []time.Duration{4 * time.Second, time.Minute, time.Hour, 30 * 24 * time.Hour} {
		l := Lease{Length: length, Renew: length / 2, Rebind: length * 7 / 8}
		elapsed, last, steps := time.Duration(0), renew, 0
		for {
			todo, at := l.next(elapsed)
			if at <= elapsed || todo < last || at > length {
				t.Fatalf("%s: after %s comes %d at %s", length, elapsed, todo, at)
			}
			if todo == renew && (at < l.Renew || at >= l.Rebind) || todo == rebind && (at < l.Rebind || at >= length) {
				t.Fatalf("%s: %d at %s", length, todo, at)
			}
			if todo == expire {
				break
			}
			elapsed, last, steps = at, todo, steps+1
		}
		if last != rebind && length > time.Minute || steps < 1 || steps > 40 {
			t.Errorf("%s: %d steps, the last one %d", length, steps, last)
		}
	}
}

// Whatever a server says, the lease is one that the planner and the kernel can
// take.
func FuzzLease(f *testing.F) {
	f.Add(ackFor(f, dhcpv4.WithRouter(net.IPv4(10, 0, 0, 254))).ToBytes())
	_, ten, _ := net.ParseCIDR("10.7.0.0/16")
	f.Add(ackFor(f, dhcpv4.WithOption(dhcpv4.OptClasslessStaticRoute(&dhcpv4.Route{Dest: ten, Router: net.IPv4zero}))).ToBytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := dhcpv4.FromBytes(b)
		if err != nil {
			return
		}
		now := time.Unix(1e9, 0)
		l, err := parseLease(m, now)
		if err != nil {
			return
		}
		if !l.Addr.Addr().Is4() || len(l.Routes) > maxLeaseRoutes || len(l.DNS) > config.MaxDNS || l.Length < 0 ||
			l.Length > 0 && (l.Renew <= 0 || l.Renew >= l.Rebind || l.Rebind >= l.Length || l.left(now) <= 0) {
			t.Errorf("%+v", l)
		}
		domains := strings.Fields(l.Domain)
		if l.Domain != "" && (len(domains) != 1 || domains[0] != l.Domain) {
			t.Errorf("the domain %q", l.Domain)
		}
		for line := range strings.SplitSeq(strings.TrimSpace(resolvText(append(l.DNS, netip.MustParseAddr("1.1.1.1")), domains)), "\n") {
			if !strings.HasPrefix(line, "#") && !strings.HasPrefix(line, "nameserver ") && !strings.HasPrefix(line, "search ") {
				t.Errorf("resolv.conf has %q", line)
			}
		}
		in := Input{Interfaces: []config.Interface{{Name: "eth0", Address: []string{"dhcp"}}}, Leases: map[string]Lease{"eth0": l}, Now: now, State: State{Links: []Link{nic(1, "eth0")}}}
		for _, op := range MakePlan(in).Ops {
			in.State.apply(op)
		}
		if again := MakePlan(in); len(again.Ops) > 0 {
			t.Errorf("%v", again.Ops)
		}
		if (len(l.Routes) > 0 || l.Router.IsValid()) && len(in.State.Routes) == 0 {
			t.Errorf("no routes of %+v", l)
		}
	})
}

// What comes in on the port of the client is anything.
func FuzzOffers(f *testing.F) {
	mac := net.HardwareAddr{2, 0, 0, 0, 0, 1}
	m, err := dhcpv4.New(dhcpv4.WithMessageType(dhcpv4.MessageTypeOffer), dhcpv4.WithHwAddr(mac), dhcpv4.WithYourIP(net.IPv4(10, 0, 0, 9)),
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(net.IPv4(10, 0, 0, 1))))
	testkit.Must(f, err)
	m.OpCode = dhcpv4.OpcodeBootReply
	o := &offers{mac: mac}
	o.note(m.ToBytes())
	if got := o.beside(netip.MustParseAddr("10.0.0.2")); len(got) != 1 || got[0] != netip.MustParseAddr("10.0.0.1") || len(o.beside(got[0])) != 0 {
		f.Fatalf("%v", got)
	}
	f.Add(m.ToBytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		o := &offers{mac: mac}
		o.note(b)
		for _, a := range o.beside(netip.Addr{}) {
			if !a.Is4() || a.IsUnspecified() || a.IsMulticast() {
				t.Errorf("%v", a)
			}
		}
	})
}
