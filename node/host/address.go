package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"ssi/cluster/member"
	"ssi/internal/config"
	"ssi/netboot"
	"ssi/netboot/machine"
)

// BootAddress is where machines are booted: on an interface, or on that of the
// first interconnect.
func BootAddress(cfg config.Config, name string) (string, netip.Prefix, error) {
	if name != "" {
		return netboot.AddressOf(name)
	}
	own, err := OwnAddr("", cfg)
	if err != nil {
		return "", netip.Prefix{}, err
	}
	addr, err := netip.ParseAddrPort(own)
	if err != nil {
		return "", netip.Prefix{}, err
	}
	return netboot.InterfaceOf(addr.Addr())
}

// OwnAddr is where other nodes reach this one: as told, as configured, the address
// of the first interconnect, or that of the default route.
func OwnAddr(told string, cfg config.Config) (string, error) {
	switch {
	case told != "":
		return cfg.CompleteOwnAddr(told)
	case cfg.Addr != "":
		return cfg.CompleteOwnAddr(cfg.Addr)
	}
	_, port, err := net.SplitHostPort(cfg.Listen)
	if err != nil {
		return "", err
	}
	for _, name := range cfg.Interconnects() {
		if ip, ok := addrOf(name); ok {
			return net.JoinHostPort(ip.String(), port), nil
		}
	}
	if url := BootedFrom(KernelParams()); url != "" && Owned() { // it may have no default route
		if facing, err := machine.Facing(url); err == nil && len(facing) > 0 {
			return net.JoinHostPort(facing[0].Addr.String(), port), nil
		}
	}
	ip, err := routeAddr()
	if err != nil {
		return "", fmt.Errorf("cannot detect this node's address: %w; set it with --addr, or addr in %s",
			err, config.Path)
	}
	return net.JoinHostPort(ip.String(), port), nil
}

// addrOf is the first address of an interface, named by its name or MAC address,
// that others can reach.
func addrOf(name string) (netip.Addr, bool) {
	links, err := net.Interfaces()
	if err != nil {
		return netip.Addr{}, false
	}
	for _, l := range links {
		if l.Name != name && !strings.EqualFold(l.HardwareAddr.String(), name) {
			continue
		}
		addrs, _ := l.Addrs() // none: it went away
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLinkLocalUnicast() {
				return p.Addr(), true
			}
		}
	}
	return netip.Addr{}, false
}

// routeAddr is the source address of the default route. Connecting a UDP socket
// sends nothing (udp(7)); 192.0.2.1 is an address for documentation (RFC 5737).
func routeAddr() (net.IP, error) {
	conn, err := net.Dial("udp4", "192.0.2.1:9")
	if err != nil {
		return nil, errors.New("there is no default route")
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).IP, nil
}

// otherAddrs are the addresses of this node beside addr: one on each further
// interconnect, if connections to any address are accepted.
func otherAddrs(cfg config.Config, addr string) []string {
	host, port, err := net.SplitHostPort(cfg.Listen)
	if a, aerr := netip.ParseAddr(host); err != nil || host != "" && (aerr != nil || !a.IsUnspecified()) {
		return nil
	}
	var others []string
	for _, name := range cfg.Interconnects() {
		a, ok := addrOf(name)
		if !ok {
			continue
		}
		other := net.JoinHostPort(a.String(), port)
		if own, ok := hostOf(addr); ok && own == a || slices.Contains(others, other) ||
			len(others) == member.MaxOthers {
			continue
		}
		others = append(others, other)
	}
	return others
}

// hostOf is the address of HOST:PORT.
func hostOf(addr string) (netip.Addr, bool) {
	a, err := netip.ParseAddrPort(addr)
	return a.Addr().Unmap(), err == nil
}
