package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"ssi/internal/id"
)

const (
	// MaxVirtual is how many virtual addresses a cluster may have.
	MaxVirtual = 8

	// ForwardDirect is direct routing: servers answer clients themselves.
	ForwardDirect = "direct"
	// ForwardMasquerade has the answers go through the director.
	ForwardMasquerade = "masquerade"
)

// CVIP is the table [cvip]: the virtual addresses of the cluster. The registry has it in JSON, for all nodes.
type CVIP struct {
	Address    []string `toml:"address" json:"address"`       // none: this node says nothing about them
	Interface  string   `toml:"interface" json:"interface"`   // where clients are; "" is the one in that network
	Forwarding string   `toml:"forwarding" json:"forwarding"` // direct or masquerade
	Gateway    string   `toml:"gateway" json:"gateway"`       // for masquerade: the router of the servers
	Directors  []string `toml:"directors" json:"directors"`   // numbers, names or classes of nodes; none is all
}

// Check returns the key of the first setting that is wrong, and what is wrong.
func (v CVIP) Check() (key string, err error) {
	return firstWrong(
		setting{"address", v.checkAddresses()},
		setting{"interface", optional(v.Interface, checkInterfaceName)},
		setting{"forwarding", v.checkForwarding()},
		setting{"gateway", optional(v.Gateway, v.checkGateway)},
		setting{"directors", v.checkDirectors()},
	)
}

func (v CVIP) checkAddresses() error {
	if len(v.Address) > MaxVirtual {
		return fmt.Errorf("%d addresses; at most %d are allowed", len(v.Address), MaxVirtual)
	}
	for i, text := range v.Address {
		if err := checkVirtual(text); err != nil {
			return err
		}
		if listed(v.Address[:i], text) {
			return fmt.Errorf("%s is listed twice", text)
		}
	}
	return nil
}

func checkVirtual(text string) error {
	a, err := netip.ParseAddr(text)
	if err != nil || a.Zone() != "" || a.Is4In6() || a.Is6() && a.IsLinkLocalUnicast() {
		return cmp.Or(CheckHostPart(text),
			fmt.Errorf("%q: must be an IPv4 or global IPv6 address of a host, such as 10.0.0.50 or fd00::50", text))
	}
	return checkHost(a)
}

func (v CVIP) checkForwarding() error {
	if v.Forwarding == ForwardMasquerade && v.Gateway == "" {
		return errors.New("masquerade needs a gateway: a free address that the nodes use as their router")
	}
	return oneOf("method", v.Forwarding, ForwardDirect, ForwardMasquerade)
}

func (v CVIP) checkGateway(text string) error {
	switch {
	case v.Forwarding != ForwardMasquerade:
		return errors.New(`requires forwarding = "masquerade"`)
	case listed(v.Address, text):
		return fmt.Errorf("%s is a virtual address; the gateway must be a different address", text)
	}
	if err := checkVirtual(text); err != nil {
		return err
	}
	for _, vip := range v.Address {
		if a, err := netip.ParseAddr(vip); err == nil && a.Is4() != netip.MustParseAddr(text).Is4() {
			return fmt.Errorf("%s and the virtual address %s must have the same IP version", text, vip)
		}
	}
	return nil
}

// listed reports whether texts contains an address, in any spelling.
func listed(texts []string, text string) bool {
	want, err := netip.ParseAddr(text)
	return err == nil && slices.ContainsFunc(texts, func(other string) bool {
		a, _ := netip.ParseAddr(other)
		return a == want
	})
}

func (v CVIP) checkDirectors() error {
	if len(v.Directors) > int(id.MaxNode) {
		return fmt.Errorf("%d directors; at most %d are allowed", len(v.Directors), id.MaxNode)
	}
	for _, who := range v.Directors {
		n, err := strconv.Atoi(who)
		number := err == nil && n >= 1 && n <= int(id.MaxNode) && strconv.Itoa(n) == who
		if !number && CheckNodeName(who) != nil {
			return fmt.Errorf("%q is not a node number (1 to %d), name or class", who, id.MaxNode)
		}
	}
	return nil
}
