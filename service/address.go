package service

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"ssi/internal/config"
	"ssi/internal/netconf"
)

// parseAddress reads an address. Without a prefix length it is a single IP, in whichever network contains it.
func parseAddress(text string) (netip.Prefix, error) {
	a, err := config.ParseAddress(text)
	if err != nil || a.IP.Zone() != "" || !a.IP.IsGlobalUnicast() || a.Port != 0 {
		return netip.Prefix{},
			fmt.Errorf("Address=%s: must be an IP address, such as 10.0.0.50, 10.0.0.50/24 or fd00::50/64", text)
	}
	return cmp.Or(a.Prefix, netip.PrefixFrom(a.IP, a.IP.BitLen())), nil
}

// addressOf is the address that a service has got on this node; "" if none.
func addressOf(name string) string {
	b, _ := os.ReadFile(flag(name)) // it does not run here
	return string(b)
}

// dropAddress takes one from this node, if text is one.
func dropAddress(text string) error {
	if p, err := parseAddress(text); err == nil {
		return errors.Join(netconf.DropFloating(p.Addr()), unmute(p.Addr()))
	}
	return nil
}
