package netconf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
)

// An address is asked for so often, so far apart, before it is used. RFC 5227 has three
// probes in up to 7 s, for networks that begin to forward late; a lease was just
// carried over this one.
const (
	probes    = 3
	probeWait = 100 * time.Millisecond
)

// errTaken is why an address that a server gave is not used.
var errTaken = errors.New("another machine uses the address")

// probe finds out whether another machine on the link has the address; the error is
// errTaken then.
func (c *client) probe(ctx context.Context, addr netip.Addr) error {
	ifc, err := net.InterfaceByName(c.link)
	if err != nil {
		return fmt.Errorf("%s: ARP: %w", c.link, err)
	}
	return probe(ctx, ifc, c.mac, addr)
}

func probe(ctx context.Context, ifc *net.Interface, mac net.HardwareAddr, addr netip.Addr) error {
	s, err := openNeighborSocket(ifc, mac, addr)
	if err != nil {
		return err
	}
	defer s.close()
	buffer := make([]byte, maxFrame)
	for range probes {
		if err := cmp.Or(ctx.Err(), s.wrap(s.conn.SetDeadline(time.Now().Add(probeWait)))); err != nil {
			return err
		}
		if err := s.send(s.probe()); err != nil {
			return err
		}
		for {
			_, kind, sender, err := s.receive(buffer)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return err
			}
			if kind != asking {
				return fmt.Errorf("%s: %w %s: %s", ifc.Name, errTaken, addr, sender)
			}
		}
	}
	return nil
}

// decline tells the server that the address it gave is taken (RFC 2131, 4.4.4: there is
// no answer).
func (c *client) decline(lease Lease) error {
	message, err := dhcpv4.New(dhcpv4.WithMessageType(dhcpv4.MessageTypeDecline), dhcpv4.WithHwAddr(c.mac),
		dhcpv4.WithBroadcast(true), dhcpv4.WithOption(dhcpv4.OptRequestedIPAddress(lease.Addr.Addr().AsSlice())),
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(lease.Server.AsSlice())))
	if err != nil {
		return fmt.Errorf("%s: DHCP decline: %w", c.link, err)
	}
	conn, err := c.raw()
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := conn.WriteTo(message.ToBytes(), nclient4.DefaultServers); err != nil {
		return fmt.Errorf("%s: DHCP decline: %w", c.link, err)
	}
	return nil
}
