package netconf

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

const (
	arpFrameSize         = 14 + 28 // Ethernet header and packet
	arpRequest, arpReply = 1, 2
)

// arp is the neighborProtocol of IPv4 (RFC 826, RFC 5227).
type arp struct {
	mac  net.HardwareAddr
	addr netip.Addr
}

func (arp) String() string { return "ARP" }

func (a arp) probe() []byte {
	b := append(bytes.Repeat([]byte{0xff}, 6), a.mac...)
	b = binary.BigEndian.AppendUint16(b, unix.ETH_P_ARP)
	b = append(b, 0, 1, 8, 0, 6, 4, 0, arpRequest) // Ethernet, IPv4
	b = append(append(b, a.mac...), 0, 0, 0, 0)
	return append(append(b, make([]byte, 6)...), a.addr.AsSlice()...)
}

func (a arp) announcement() []byte {
	frame := a.probe()
	copy(frame[28:32], a.addr.AsSlice())
	return frame
}

func (a arp) answer(request []byte) []byte {
	reply := a.announcement()
	copy(reply, request[22:28])
	binary.BigEndian.PutUint16(reply[20:], arpReply)
	copy(reply[32:], request[22:32])
	return reply
}

func (a arp) classify(frame []byte) (frameKind, net.HardwareAddr) {
	if len(frame) < arpFrameSize || binary.BigEndian.Uint16(frame[12:]) != unix.ETH_P_ARP {
		return unrelated, nil
	}
	sender, from, to := frame[22:28], netip.AddrFrom4([4]byte(frame[28:32])), netip.AddrFrom4([4]byte(frame[38:42]))
	switch {
	case from == a.addr:
		return claiming, sender
	case binary.BigEndian.Uint16(frame[20:]) != arpRequest || to != a.addr:
		return unrelated, nil
	case from.IsUnspecified():
		return probing, sender
	}
	return asking, sender
}
