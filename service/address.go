package service

import (
	"fmt"
	"net/netip"
	"os"

	"ssi/internal/netconf"
)

// parseAddress reads an address with the length of its network's prefix.
func parseAddress(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err != nil || !p.Addr().Is4() || !p.Addr().IsGlobalUnicast() {
		return netip.Prefix{},
			fmt.Errorf("Address=%s: must be an IPv4 address with a prefix length, such as 10.0.0.50/24", text)
	}
	return p, nil
}

// addressOf is the address that a service has got on this node; "" if none.
func addressOf(name string) string {
	b, _ := os.ReadFile(flag(name)) // it does not run here
	return string(b)
}

// dropAddress takes one from this node, if text is one.
func dropAddress(text string) error {
	if p, err := parseAddress(text); err == nil {
		return netconf.DropFloating(p.Addr())
	}
	return nil
}
