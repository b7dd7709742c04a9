package detour

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"
)

// A datagram is requestMagic or replyMagic, followed by a random 64-bit number that the reply repeats.
const (
	requestMagic, replyMagic = "ssi echo?", "ssi echo!"
	datagramSize             = len(requestMagic) + 8
)

// link is where one of this node's addresses is configured.
type link struct {
	index   int
	name    string
	network netip.Prefix
}

// linksOf returns the links of all configured addresses.
func linksOf() (map[netip.Addr]link, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list the interfaces: %w", err)
	}
	links := map[netip.Addr]link{}
	for _, i := range interfaces {
		addrs, _ := i.Addrs() // fails if the interface is gone
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				links[p.Addr()] = link{i.Index, i.Name, p.Masked()}
			}
		}
	}
	return links, nil
}

// echoSocket sends and answers echoes on one network.
type echoSocket struct {
	link
	conn *net.UDPConn
}

func listen(ctx context.Context, addr netip.AddrPort, l link) (*echoSocket, error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) {
			failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX, l.index)
		})
		return errors.Join(err, failed)
	}}
	conn, err := config.ListenPacket(ctx, "udp", addr.String())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", l.name, err)
	}
	return &echoSocket{l, conn.(*net.UDPConn)}, nil
}

// send sends a datagram, or loses it as the network would.
func (s *echoSocket) send(magic string, number uint64, to netip.AddrPort) {
	_, _ = s.conn.WriteToUDPAddrPort(binary.BigEndian.AppendUint64([]byte(magic), number), to)
}

// serve answers requests and passes replies to answered, until the socket is closed.
func (s *echoSocket) serve(answered func(from netip.AddrPort, number uint64)) {
	buffer := make([]byte, datagramSize+1)
	for {
		n, from, err := s.conn.ReadFromUDPAddrPort(buffer)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil || n != datagramSize || !s.network.Contains(from.Addr()) {
			continue
		}
		switch number := binary.BigEndian.Uint64(buffer[len(requestMagic):]); string(buffer[:len(requestMagic)]) {
		case requestMagic:
			s.send(replyMagic, number, from)
		case replyMagic:
			answered(from, number)
		}
	}
}
