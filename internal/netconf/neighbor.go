package netconf

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"

	"github.com/mdlayher/packet"
	"golang.org/x/sys/unix"
)

// maxFrame is the size of the buffer for an Ethernet frame.
const maxFrame = 1514

// neighborProtocol builds and parses the frames about one address: ARP for IPv4, neighbor discovery for IPv6.
type neighborProtocol interface {
	fmt.Stringer
	// probe asks who has the address, without claiming any address.
	probe() []byte
	// announcement tells all neighbours that this machine has the address.
	announcement() []byte
	// answer replies to a frame that is asking or probing.
	answer(request []byte) []byte
	// classify returns what a frame says about the address, and its sender.
	classify(frame []byte) (frameKind, net.HardwareAddr)
}

type frameKind int

const (
	unrelated frameKind = iota
	asking              // the sender wants to reach the address
	probing             // the sender is about to take the address
	claiming            // the sender has the address
)

// neighborSocket exchanges the frames about one address on one link.
type neighborSocket struct {
	neighborProtocol
	conn  *packet.Conn
	link  string
	mac   net.HardwareAddr
	leave func() // leaves the multicast group of an IPv6 address
}

func openNeighborSocket(link *net.Interface, mac net.HardwareAddr, addr netip.Addr) (_ *neighborSocket, err error) {
	s := &neighborSocket{link: link.Name, mac: mac, leave: func() {}}
	if addr.Is4() {
		s.neighborProtocol = arp{mac, addr}
		s.conn, err = packet.Listen(link, packet.Raw, unix.ETH_P_ARP, nil)
		return s, s.wrap(err)
	}
	discovery := ndp{mac, addr}
	s.neighborProtocol = discovery
	if s.leave, err = discovery.join(link); err != nil {
		return nil, s.wrap(err)
	}
	s.conn, err = packet.Listen(link, packet.Raw, unix.ETH_P_IPV6, &packet.Config{Filter: ndpFilter()})
	if err != nil {
		s.leave()
	}
	return s, s.wrap(err)
}

func (s *neighborSocket) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %s: %w", s.link, s.neighborProtocol, err)
}

func (s *neighborSocket) send(frame []byte) error {
	_, err := s.conn.WriteTo(frame, &packet.Addr{HardwareAddr: frame[:6]})
	return s.wrap(err)
}

// receive returns the next frame of another machine about the address. The frame is part of buffer.
func (s *neighborSocket) receive(buffer []byte) (frame []byte, kind frameKind, sender net.HardwareAddr, err error) {
	for {
		n, _, err := s.conn.ReadFrom(buffer)
		if err != nil {
			return nil, unrelated, nil, s.wrap(err)
		}
		if kind, sender = s.classify(buffer[:n]); kind != unrelated && !bytes.Equal(sender, s.mac) {
			return buffer[:n], kind, bytes.Clone(sender), nil
		}
	}
}

func (s *neighborSocket) close() {
	_ = s.conn.Close() // nothing waits to be written
	s.leave()
}
