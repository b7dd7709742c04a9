package dhcp

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"time"
)

const (
	// MaxPools is how many subnets are served.
	MaxPools = 16
	// MaxPool is how many addresses a range of a pool has.
	MaxPool = 1 << 16

	// MinLease is the shortest lease time.
	MinLease = time.Minute
	// MaxLease is the longest.
	MaxLease = 30 * 24 * time.Hour
	// Grace is how much longer than told a lease is kept.
	Grace = time.Minute
	// Quarantine is how long a declined address rests.
	Quarantine = 10 * time.Minute

	// offerTime and guestOfferTime are how long an offer holds the address. A PXE
	// ROM collects offers for up to 8 s before it accepts one. Who accepts later
	// still gets the address if it is free.
	offerTime      = time.Minute
	guestOfferTime = 15 * time.Second

	// Machines that may not boot get an address for guestTime, and guestRate of their requests are answered in a
	// second.
	guestTime = 5 * time.Minute
	guestRate = 50

	searchEvery = 3 * time.Minute // for other servers

	maxServers  = 4 // DNS and NTP servers of a pool
	maxBootfile = 255
	maxFile     = 127 // the field of the header, with its final zero
	maxLabel    = 63
	maxDomain   = 253
	minMTU      = 68 // RFC 2132 section 5.1
)

// Mode says what the server does.
type Mode int

// The modes.
const (
	Pool  Mode = iota // gives addresses and says what to boot
	Proxy             // says what to boot, beside a server that gives addresses
)

// Config is what a server does. New checks it.
type Config struct {
	Mode      Mode
	Interface string     // where it serves
	Server    netip.Addr // of this machine on Interface: server identifier, next server
	// the one with Server is that of Interface, others come through relays; in mode Proxy only relays of these are
	// answered
	Subnets   []Subnet
	LeaseTime time.Duration // MinLease to MaxLease; 0 is an hour

	Machines Machines
	Store    Store       // of mode Pool
	Report   func(Event) // must not block; nil drops the events
}

// Subnet is a subnet that is served. It and its addresses are IPv4.
type Subnet struct {
	Prefix netip.Prefix
	Range  Range        // for machines that may boot
	Guests Range        // for others; the zero Range leaves them without an answer
	Router netip.Addr   // the zero Addr gives none
	DNS    []netip.Addr // at most 4
	NTP    []netip.Addr // at most 4
	Domain string       // at most 253 bytes
	MTU    int          // told to machines that ask for it; 0 is not
}

// Range is the addresses from First to Last.
type Range struct{ First, Last netip.Addr }

// Contains reports whether the range has the address.
func (r Range) Contains(a netip.Addr) bool {
	return r.First.IsValid() && r.First.Compare(a) <= 0 && a.Compare(r.Last) <= 0
}

// size is how many addresses the range has.
func (r Range) size() int {
	if !r.First.IsValid() {
		return 0
	}
	return int(number(r.Last)) - int(number(r.First)) + 1
}

// checked returns the configuration with its defaults, or what is wrong with it.
func (c Config) checked() (Config, error) {
	c.LeaseTime = cmp.Or(c.LeaseTime, time.Hour)
	for _, check := range []struct {
		ok   bool
		text string
	}{
		{c.Mode == Pool || c.Mode == Proxy, "unknown mode"},
		{c.Server.Is4() && !c.Server.IsUnspecified(),
			fmt.Sprintf("server address %v: give the IPv4 address of this machine on the interface", c.Server)},
		{MinLease <= c.LeaseTime && c.LeaseTime <= MaxLease,
			fmt.Sprintf("lease time %v: must be %v to %v", c.LeaseTime, MinLease, MaxLease)},
		{c.Machines != nil, "no machine table"},
		{c.Mode == Proxy || c.Store != nil, "no store for leases"},
		{c.Mode == Proxy || len(c.Subnets) > 0, "no subnet: name one, or choose the mode proxy"},
		{len(c.Subnets) <= MaxPools, fmt.Sprintf("%d subnets: at most %d", len(c.Subnets), MaxPools)},
	} {
		if !check.ok {
			return c, errors.New("dhcp: " + check.text)
		}
	}
	for i, s := range c.Subnets {
		if err := s.check(); err != nil {
			return c, fmt.Errorf("dhcp: subnet %v: %w", s.Prefix, err)
		}
		for _, other := range c.Subnets[:i] {
			if s.Prefix.Overlaps(other.Prefix) {
				return c, fmt.Errorf("dhcp: subnets %v and %v overlap", other.Prefix, s.Prefix)
			}
		}
	}
	return c, nil
}

// checkBootfile says what is wrong with a file for a firmware.
func checkBootfile(f Firmware, file string) error {
	limit := maxBootfile
	if f != IPXE && !f.http() {
		limit = maxFile // the ROM reads the field of the header
	}
	switch {
	case len(file) > limit:
		return fmt.Errorf("boot file for %v has %d bytes, at most %d are allowed", f, len(file), limit)
	case strings.ContainsFunc(file, func(r rune) bool { return r <= ' ' || r > '~' }):
		return fmt.Errorf("boot file for %v, %q: only printable ASCII without spaces is allowed", f, file)
	case f.http() && file != "" && !strings.HasPrefix(file, "http://"):
		return fmt.Errorf("boot file for %v, %q: give a URL that begins with http://", f, file)
	}
	return nil
}

func (s Subnet) check() error {
	if !s.Prefix.IsValid() || !s.Prefix.Addr().Is4() || s.Prefix != s.Prefix.Masked() || s.Prefix.Bits() < 8 ||
		s.Prefix.Bits() > 30 {
		return errors.New("give an IPv4 network such as 10.0.0.0/24, with 8 to 30 bits")
	}
	for _, r := range []struct {
		name string
		r    Range
	}{{"range", s.Range}, {"guest range", s.Guests}} {
		switch {
		case r.r == Range{}:
		case !s.Prefix.Contains(r.r.First) || !s.Prefix.Contains(r.r.Last):
			return fmt.Errorf("%s %v-%v is not in the subnet", r.name, r.r.First, r.r.Last)
		case r.r.size() < 1:
			return fmt.Errorf("%s %v-%v: the first address is above the last", r.name, r.r.First, r.r.Last)
		case r.r.size() > MaxPool:
			return fmt.Errorf("%s %v-%v has %d addresses, at most %d are allowed", r.name, r.r.First, r.r.Last,
				r.r.size(), MaxPool)
		}
	}
	if s.Range != (Range{}) && s.Guests != (Range{}) && s.Range.First.Compare(s.Guests.Last) <= 0 &&
		s.Guests.First.Compare(s.Range.Last) <= 0 {
		return errors.New("the range and the guest range overlap")
	}
	if s.Router.IsValid() && !s.Prefix.Contains(s.Router) {
		return fmt.Errorf("router %v is not in the subnet", s.Router)
	}
	for _, list := range [][]netip.Addr{s.DNS, s.NTP} {
		if len(list) > maxServers {
			return fmt.Errorf("%d servers of a kind: at most %d are allowed", len(list), maxServers)
		}
		for _, a := range list {
			if !a.Is4() {
				return fmt.Errorf("server %v: only IPv4 is allowed", a)
			}
		}
	}
	if len(s.Domain) > maxDomain || strings.ContainsFunc(s.Domain, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return fmt.Errorf("domain %q: give a DNS name", s.Domain)
	}
	if s.MTU != 0 && (s.MTU < minMTU || s.MTU > math.MaxUint16) {
		return fmt.Errorf("MTU %d: must be from %d to %d", s.MTU, minMTU, math.MaxUint16)
	}
	return nil
}

// usable reports whether a machine of the subnet may have the address at all.
func (s *Subnet) usable(a, server netip.Addr) bool {
	return s.Prefix.Contains(a) && a != s.Prefix.Addr() && a != s.broadcast() && a != server && a != s.Router
}

// broadcast is the last address of the subnet.
func (s *Subnet) broadcast() netip.Addr {
	return address(number(s.Prefix.Addr()) | 1<<(32-s.Prefix.Bits()) - 1)
}
