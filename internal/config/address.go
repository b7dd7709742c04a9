package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
)

// Address is a network address as written in ssi.toml or on a command line. Parts that were omitted are zero.
type Address struct {
	Host   string       // a name or an IP address, without brackets
	IP     netip.Addr   // valid if Host is an IP address
	Prefix netip.Prefix // valid if a prefix length was given
	Port   int
}

// ParseAddress parses HOST, HOST:PORT, IP/LENGTH, or a port alone as PORT, :PORT or *:PORT. An IPv6 address may be in
// brackets, and must be if a port follows.
func ParseAddress(text string) (Address, error) {
	var a Address
	rest, length, hasLength := strings.Cut(strings.TrimSpace(text), "/")
	if rest != "" && strings.Trim(rest, "0123456789") == "" {
		rest = ":" + rest
	}
	if host, port, err := net.SplitHostPort(rest); err == nil && !hasLength {
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil || n == 0 {
			return Address{}, fmt.Errorf("%q: the port must be a number from 1 to 65535", text)
		}
		if rest, a.Port = host, int(n); host == "" || host == "*" {
			return a, nil
		}
	} else if strings.HasPrefix(rest, "[") && strings.HasSuffix(rest, "]") {
		rest = rest[1 : len(rest)-1]
	}
	a.Host = rest
	a.IP, _ = netip.ParseAddr(rest) // invalid for a name
	valid := a.IP.IsValid() && !strings.ContainsAny(rest, "[]") || resolvable(rest)
	if hasLength {
		a.Prefix, _ = netip.ParsePrefix(rest + "/" + length)
		valid = a.Prefix.IsValid()
	}
	if !valid {
		return Address{}, fmt.Errorf("%q is not a host name or IP address, such as node1, 10.0.0.1 or [fd00::1]:%d",
			text, Port)
	}
	if err := CheckHostPart(text); err != nil {
		return Address{}, err
	}
	return a, nil
}

// CheckHostPart returns an error if text is an IPv4 address with a prefix length, and is the first or last address of
// its network. Networks of two addresses have neither (RFC 3021).
func CheckHostPart(text string) error {
	p, _ := netip.ParsePrefix(strings.NewReplacer("[", "", "]", "").Replace(strings.TrimSpace(text)))
	switch {
	case !p.Addr().Is4() || p.Bits() >= 31:
		return nil
	case p == p.Masked():
		return fmt.Errorf("%q is a network address; use a host address in that network", text)
	case !p.Contains(p.Addr().Next()):
		return fmt.Errorf("%q is a broadcast address; use a host address in that network", text)
	}
	return nil
}

// resolvable reports whether a resolver accepts name. Digits and dots alone are a mistyped IP address.
func resolvable(name string) bool {
	return len(name) <= 254 && regexp.MustCompile(`^(\w[\w-]*\.?)+$`).MatchString(name) &&
		strings.Trim(name, "0123456789.") != ""
}

func (a Address) hostPort(defaultPort int) string {
	return net.JoinHostPort(a.Host, strconv.Itoa(cmp.Or(a.Port, defaultPort)))
}

// ParseIP parses an IP address without a port. It ignores a prefix length.
func ParseIP(text string) (netip.Addr, error) {
	a, err := ParseAddress(text)
	if err != nil || !a.IP.IsValid() || a.Port != 0 {
		return netip.Addr{}, fmt.Errorf("%q is not an IP address", text)
	}
	return a.IP, nil
}

// CompleteAddr returns the address of a node as HOST:PORT. The default port is Port.
func CompleteAddr(text string) (string, error) { return dialAddr(text, Port) }

// CompleteOwnAddr is CompleteAddr for this node, whose default port is the one that it listens on.
func (c Config) CompleteOwnAddr(text string) (string, error) {
	listen, _ := ParseAddress(c.Listen) // check reports an error
	return dialAddr(text, cmp.Or(listen.Port, Port))
}

// CheckAddr returns an error unless text is an address to connect to.
func CheckAddr(text string) error {
	_, err := CompleteAddr(text)
	return err
}

func dialAddr(text string, defaultPort int) (string, error) {
	a, err := ParseAddress(text)
	if err != nil {
		return "", err
	}
	if a.Host == "" || a.IP.IsUnspecified() || a.IP.IsMulticast() {
		return "", fmt.Errorf("%q names no host that other nodes could reach", text)
	}
	return a.hostPort(defaultPort), nil
}

// listenAddr returns an address to listen on as [IP]:PORT.
func listenAddr(text string, defaultPort int) (string, error) {
	a, err := ParseAddress(text)
	switch {
	case err != nil:
		return "", err
	case a.Host == "localhost":
		a.Host = "127.0.0.1"
	case a.Host != "" && !a.IP.IsValid():
		return "", fmt.Errorf("%q: %q is not an IP address; omit it to listen on all addresses", text, a.Host)
	}
	return a.hostPort(defaultPort), nil
}

func checkListen(text string) error {
	_, err := listenAddr(text, Port)
	return err
}

// normalize rewrites addresses in the form that the rest of ssi, and older versions, parse. It leaves invalid ones
// for check to report.
func (c *Config) normalize() {
	c.plainMACs()
	if addr, err := listenAddr(c.Listen, Port); err == nil {
		c.Listen = addr
	}
	if addr, err := c.CompleteOwnAddr(c.Addr); err == nil {
		c.Addr = addr
	}
	c.Web.Normalize()
	c.CVIP.Gateway, c.Netboot.Router = plainIP(c.CVIP.Gateway), plainIP(c.Netboot.Router)
	plainIPs(c.CVIP.Address, c.Netboot.DNS, c.Time.Servers)
	for i := range c.Interfaces {
		n := &c.Interfaces[i]
		n.Gateway = plainIP(n.Gateway)
		plainIPs(n.DNS)
		for j, text := range n.Address {
			if a, _ := ParseAddress(text); a.Prefix.IsValid() {
				n.Address[j] = a.Prefix.String()
			}
		}
		for j, r := range n.Routes {
			n.Routes[j].Via = plainIP(r.Via)
		}
	}
}

func plainIP(text string) string {
	if ip, err := ParseIP(text); err == nil {
		return ip.String()
	}
	return strings.TrimSpace(text)
}

func plainIPs(lists ...[]string) {
	for _, list := range lists {
		for i, text := range list {
			list[i] = plainIP(text)
		}
	}
}
