package config

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

const (
	iscsiPort  = 3260
	maxPortals = 8
	maxLUN     = 16383 // of flat addressing (SAM-5, 4.7.7)
	maxIQN     = 223   // bytes (RFC 7143, 4.2.7.1)
)

// ParsePortal parses the address of an iSCSI portal, with or without a port.
func ParsePortal(text string) (netip.AddrPort, error) {
	portal, err := netip.ParseAddrPort(text)
	if addr, noPort := netip.ParseAddr(text); noPort == nil {
		portal, err = netip.AddrPortFrom(addr, iscsiPort), nil
	}
	if err != nil || portal.Port() == 0 || portal.Addr().Zone() != "" {
		return portal, fmt.Errorf(`%q is not an IP address, such as "10.0.0.9" or "[fd00::9]:3260"`, text)
	}
	if a := portal.Addr(); a.IsUnspecified() || a.IsMulticast() || a.Is6() && a.IsLinkLocalUnicast() {
		return portal, fmt.Errorf("%q cannot be a portal: use a unicast address that is not link-local", text)
	}
	return portal, nil
}

// checkISCSI says which of the keys for an iSCSI root is wrong.
func (s Storage) checkISCSI() (key string, err error) {
	switch {
	case s.Target == "" && len(s.Portals)+len(s.Initiators) == 0 && s.LUN == 0:
		return "", nil
	case s.Target == "":
		return "target", errors.New("missing; portals, lun and initiators need it")
	case s.Kind != StorageShared || !s.IsRoot():
		return "target", errors.New(`allowed only for a "shared" root; for other disks, configure open-iscsi as usual`)
	case s.LUN < 0 || s.LUN > maxLUN:
		return "lun", fmt.Errorf("%d is not between 0 and %d", s.LUN, maxLUN)
	}
	return firstWrong(setting{"target", checkISCSIName(s.Target)}, setting{"portals", s.checkPortals()},
		setting{"initiators", s.checkInitiators()})
}

func checkISCSIName(name string) error {
	if !regexp.MustCompile(`^(iqn|eui|naa)\.[\w.:-]+$`).MatchString(name) || len(name) > maxIQN {
		return fmt.Errorf(`%.250q is not an iSCSI name, such as "iqn.2026-01.com.example:web"`, name)
	}
	return nil
}

func (s Storage) checkPortals() error {
	if len(s.Portals) == 0 || len(s.Portals) > maxPortals {
		return fmt.Errorf(`give 1 to %d addresses of the target, such as ["10.0.0.9"]`, maxPortals)
	}
	var seen []netip.AddrPort
	for _, text := range s.Portals {
		portal, err := ParsePortal(text)
		if err != nil {
			return err
		} else if slices.Contains(seen, portal) {
			return fmt.Errorf("%v is listed twice", portal)
		}
		seen = append(seen, portal)
	}
	return nil
}

func (s Storage) checkInitiators() error {
	if len(s.Initiators) != len(s.Servers) {
		return errors.New("give the iSCSI name of each server, in the order of servers")
	}
	for i, name := range s.Initiators {
		if err := checkISCSIName(name); err != nil {
			return err
		} else if slices.ContainsFunc(s.Initiators[:i], func(o string) bool { return strings.EqualFold(o, name) }) {
			return fmt.Errorf("%s is listed twice, but a disk can fence only nodes that it can tell apart", name)
		}
	}
	return nil
}
