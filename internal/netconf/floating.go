package netconf

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// announcements of an address that another machine had, so far apart: switches and neighbours learn the new place from
// the first that is not lost (RFC 5227, 2.3).
const (
	announcements = 3
	announcePause = 50 * time.Millisecond
)

// floatingFlags mark addresses that go from machine to machine with what they belong to; the Manager leaves them
// alone.
const floatingFlags = unix.IFA_F_NOPREFIXROUTE | unix.IFA_F_NODAD

// isFloating reports whether TakeFloating gave the address to this machine.
func isFloating(a netlink.Addr) bool {
	ones, bits := a.Mask.Size()
	return ones == bits && a.Flags&unix.IFA_F_NOPREFIXROUTE != 0
}

// TakeFloating gives this machine an address beside those that it has in the same network, and tells its
// neighbours. It fails if another machine uses the address.
func TakeFloating(ctx context.Context, p netip.Prefix) error {
	links, err := netlink.LinkList()
	if err != nil {
		return fmt.Errorf("address %s: %w", p.Addr(), err)
	}
	for _, l := range links {
		addrs, err := netlink.AddrList(l, netlink.FAMILY_ALL)
		if err != nil {
			return fmt.Errorf("address %s: %w", p.Addr(), err)
		}
		for _, a := range addrs {
			switch own := prefixOf(a.IPNet); {
			case own.Addr() == p.Addr():
				return nil
			case own.Masked() == p.Masked(), p.IsSingleIP() && own.Contains(p.Addr()):
				return takeFloating(ctx, l, p.Addr())
			}
		}
	}
	return fmt.Errorf("address %s: no interface of this machine is in that network", p)
}

func takeFloating(ctx context.Context, l netlink.Link, addr netip.Addr) error {
	ifc := &net.Interface{Index: l.Attrs().Index, Name: l.Attrs().Name, HardwareAddr: l.Attrs().HardwareAddr}
	if err := probe(ctx, ifc, ifc.HardwareAddr, addr); err != nil {
		return err
	}
	if err := netlink.AddrReplace(l, floatingAddr(addr)); err != nil {
		return fmt.Errorf("%s: address %s: %w", ifc.Name, addr, err)
	}
	s, err := openNeighborSocket(ifc, ifc.HardwareAddr, addr)
	if err != nil {
		return err
	}
	defer s.close()
	for range announcements {
		if err := s.send(s.announcement()); err != nil {
			return err
		}
		time.Sleep(announcePause)
	}
	return nil
}

// floatingAddr returns a permanent host address with floatingFlags. An IPv6 address is deprecated, so that the kernel
// does not choose it as the source of other connections, which would break when it moves.
func floatingAddr(addr netip.Addr) *netlink.Addr {
	a := &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(addr, addr.BitLen())), Flags: floatingFlags}
	if addr.Is6() {
		a.ValidLft = math.MaxUint32 // with a preferred lifetime of 0
	}
	return a
}

// DropFloating takes the address from this machine, if TakeFloating gave it.
func DropFloating(addr netip.Addr) error {
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("address %s: %w", addr, err)
	}
	for _, a := range addrs {
		if prefixOf(a.IPNet).Addr() != addr || !isFloating(a) {
			continue
		}
		l, err := netlink.LinkByIndex(a.LinkIndex)
		if err == nil {
			err = netlink.AddrDel(l, &a)
		}
		if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			return fmt.Errorf("address %s: %w", addr, err)
		}
	}
	return nil
}

// FloatingAddresses returns the addresses that TakeFloating has given to this machine.
func FloatingAddresses() (floating []netip.Addr, err error) {
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list the addresses: %w", err)
	}
	for _, a := range addrs {
		if isFloating(a) && a.LinkIndex != loopbackIndex {
			floating = append(floating, prefixOf(a.IPNet).Addr())
		}
	}
	return floating, nil
}

// AddressLinks returns the addresses of this machine, and whether the link of each is up and has a carrier.
func AddressLinks() (map[netip.Addr]bool, error) {
	links, err := netlink.LinkList()
	addrs, failed := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err = errors.Join(err, failed); err != nil {
		return nil, fmt.Errorf("list the addresses: %w", err)
	}
	running, all := map[int]bool{}, map[netip.Addr]bool{}
	for _, l := range links {
		running[l.Attrs().Index] = l.Attrs().RawFlags&unix.IFF_RUNNING != 0
	}
	for _, a := range addrs {
		all[prefixOf(a.IPNet).Addr()] = running[a.LinkIndex]
	}
	return all, nil
}
