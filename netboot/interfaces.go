package netboot

import (
	"errors"
	"net"
	"net/netip"
	"strconv"
)

// InterfaceOf finds the interface that has an address.
func InterfaceOf(addr netip.Addr) (string, netip.Prefix, error) {
	return findAddress(func(_ string, p netip.Prefix) bool { return p.Addr() == addr },
		"no interface has the address "+addr.String())
}

// AddressOf finds the first IPv4 address of an interface.
func AddressOf(name string) (string, netip.Prefix, error) {
	return findAddress(func(n string, p netip.Prefix) bool { return n == name && p.Addr().Is4() },
		"interface "+strconv.Quote(name)+" has no IPv4 address yet; "+
			"check that it exists and is configured ([[interface]])")
}

func findAddress(is func(name string, p netip.Prefix) bool, none string) (string, netip.Prefix, error) {
	links, err := net.Interfaces()
	if err != nil {
		return "", netip.Prefix{}, err
	}
	for _, l := range links {
		addrs, err := l.Addrs()
		if err != nil {
			continue // it went away
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && is(l.Name, p) {
				return l.Name, p, nil
			}
		}
	}
	return "", netip.Prefix{}, errors.New(none)
}
