package netconf

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/mdlayher/packet"
	"golang.org/x/sys/unix"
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

const frameARP = 14 + 28 // Ethernet header and packet (RFC 826)

// probeFrame asks who has addr, in the name of nobody (RFC 5227, 2.1.1).
func probeFrame(mac net.HardwareAddr, addr netip.Addr) []byte {
	b := append(bytes.Repeat([]byte{0xff}, 6), mac...)
	b = binary.BigEndian.AppendUint16(b, unix.ETH_P_ARP)
	b = append(b, 0, 1, 8, 0, 6, 4, 0, 1) // Ethernet, IPv4, a question
	b = append(append(b, mac...), 0, 0, 0, 0)
	return append(append(b, make([]byte, 6)...), addr.AsSlice()...)
}

// claims reports whether a frame says that another machine has addr, or is about to
// take it.
func claims(frame []byte, mac net.HardwareAddr, addr netip.Addr) (by net.HardwareAddr, ok bool) {
	if len(frame) < frameARP || binary.BigEndian.Uint16(frame[12:]) != unix.ETH_P_ARP {
		return nil, false
	}
	sender, from, to := net.HardwareAddr(frame[22:28]), frame[28:32], frame[38:42]
	if bytes.Equal(sender, mac) {
		return nil, false
	}
	a := addr.AsSlice()
	probed := binary.BigEndian.Uint16(frame[20:]) == 1 && bytes.Equal(from, make([]byte, 4)) && bytes.Equal(to, a)
	return bytes.Clone(sender), bytes.Equal(from, a) || probed
}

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
	conn, err := packet.Listen(ifc, packet.Raw, unix.ETH_P_ARP, nil)
	if err != nil {
		return fmt.Errorf("%s: ARP: %w", ifc.Name, err)
	}
	defer conn.Close()
	buf := make([]byte, 1514)
	for range probes {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err := conn.SetDeadline(time.Now().Add(probeWait)); err != nil {
			return fmt.Errorf("%s: ARP: %w", ifc.Name, err)
		}
		if _, err := conn.WriteTo(probeFrame(mac, addr),
			&packet.Addr{HardwareAddr: bytes.Repeat([]byte{0xff}, 6)}); err != nil {
			return fmt.Errorf("%s: ARP: %w", ifc.Name, err)
		}
		for {
			n, _, err := conn.ReadFrom(buf)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return fmt.Errorf("%s: ARP: %w", ifc.Name, err)
			}
			if by, ok := claims(buf[:n], mac, addr); ok {
				return fmt.Errorf("%s: %w %s: %s", ifc.Name, errTaken, addr, by)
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
