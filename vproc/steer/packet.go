package steer

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Flags of a segment: RFC 9293.
const flagFin, flagSyn, flagReset, flagPush, flagAck, flagReduced = 0x01, 0x02, 0x04, 0x08, 0x10, 0x80

// maxPacket is the bytes of the largest one, with room for what comes before it.
const maxPacket = 128 + 1<<16

// packet is one of IP with a whole segment of TCP or datagram of UDP.
type packet struct {
	all, inner []byte // with the header of IP, and without
	protocol   uint8
	from, to   netip.Addr
	cut        uint16 // it stands for segments with so many bytes of data each, and has no checksum yet; 0: for one
}

// parse takes a packet apart, and reports whether it is such.
func parse(b []byte) (p packet, ok bool) {
	const fragment = 0x3fff
	switch p.all = b; {
	case len(b) >= 20 && b[0]>>4 == 4 && b[0]&15 >= 5 && int(b[0]&15)*4 <= len(b) &&
		binary.BigEndian.Uint16(b[6:])&fragment == 0:
		p.protocol, p.inner = b[9], b[b[0]&15*4:]
		p.from, p.to = netip.AddrFrom4([4]byte(b[12:])), netip.AddrFrom4([4]byte(b[16:]))
	case len(b) >= 40 && b[0]>>4 == 6:
		p.protocol, p.inner = b[6], b[40:]
		p.from, p.to = netip.AddrFrom16([16]byte(b[8:])), netip.AddrFrom16([16]byte(b[24:]))
	}
	return p, !p.from.Is4In6() && !p.to.Is4In6() &&
		(p.protocol == unix.IPPROTO_TCP && len(p.inner) >= 20 || p.protocol == unix.IPPROTO_UDP && len(p.inner) >= 8)
}

// wrap makes a packet of a segment or a datagram. The kernel completes a header of IPv4: raw(7).
func wrap(protocol uint8, from, to netip.Addr, inner []byte) packet {
	b := append(appendHeader(nil, protocol, from, to, len(inner)), inner...)
	return packet{all: b, inner: b[len(b)-len(inner):], protocol: protocol, from: from, to: to}
}

// appendHeader appends the IP header for a payload of size bytes.
func appendHeader(b []byte, protocol uint8, from, to netip.Addr, size int) []byte {
	const hops = 64
	if from.Is4() {
		b = binary.BigEndian.AppendUint16(append(b, 0x45, 0), uint16(20+size))
		b = append(b, 0, 0, 0, 0, hops, protocol, 0, 0)
	} else {
		b = append(binary.BigEndian.AppendUint16(append(b, 0x60, 0, 0, 0), uint16(size)), protocol, hops)
	}
	return append(append(b, from.AsSlice()...), to.AsSlice()...)
}

// datagram makes a packet of UDP.
func datagram(from, to netip.AddrPort, data []byte) packet {
	head, _ := binary.Append(nil, binary.BigEndian, [4]uint16{from.Port(), to.Port(), uint16(8 + len(data))})
	p := wrap(unix.IPPROTO_UDP, from.Addr(), to.Addr(), append(head, data...))
	p.setChecksum()
	return p
}

// datagrams calls take with each datagram that a UDP packet stands for.
func (p packet) datagrams(take func(packet)) {
	if p.cut == 0 {
		take(p)
		return
	}
	f := p.receiver()
	for data := range slices.Chunk(p.inner[8:], int(p.cut)) {
		take(datagram(f.Remote.addrPort(), f.Local.addrPort(), data))
	}
}

// signal makes a segment without data for the socket of a flow.
func signal(f flow, flags uint8, sequence uint32) packet {
	inner, _ := binary.Append(nil, binary.BigEndian, struct {
		From, To      uint16
		Sequence, _   uint32
		Length, Flags uint8
		_             [6]byte
	}{From: f.Remote.Port, To: f.Local.Port, Sequence: sequence, Length: 5 << 4, Flags: flags})
	p := wrap(unix.IPPROTO_TCP, f.Remote.addr(), f.Local.addr(), inner)
	p.setChecksum()
	return p
}

// receiver is the flow of the socket that gets it, as if that were a connection.
func (p packet) receiver() flow {
	return flow{p.protocol, endpoint{p.to.As16(), binary.BigEndian.Uint16(p.inner[2:])},
		endpoint{p.from.As16(), binary.BigEndian.Uint16(p.inner)}}
}

// sender is the same of the one that has sent it.
func (p packet) sender() flow { return p.receiver().reversed() }

// flags is those of TCP.
func (p packet) flags() uint8 {
	if p.protocol != unix.IPPROTO_TCP {
		return 0
	}
	return p.inner[13]
}

// unbound reports whether it is for a socket without a connection.
func (p packet) unbound() bool {
	return p.protocol == unix.IPPROTO_UDP || p.flags()&(flagSyn|flagAck) == flagSyn
}

// mayBeProbe reports whether it could be a TCP keepalive or window probe. A frozen socket answers those.
func (p packet) mayBeProbe() bool {
	return p.flags()&^flagPush == flagAck && len(p.inner) <= int(p.inner[12]>>4)*4+1
}

// supersedes reports whether of two packets that only acknowledge the first says all that the second does, and more.
func supersedes(newer, older []byte) bool {
	const plain = 32 // bytes of a header with timestamps, and no room for more
	a, ok := parse(newer)
	if !ok || a.flags() != flagAck || len(a.inner) > plain || int(a.inner[12]>>4)*4 != len(a.inner) {
		return false
	}
	b, ok := parse(older)
	return ok && b.flags() == flagAck && len(b.inner) == len(a.inner) && b.inner[12] == a.inner[12] &&
		a.receiver() == b.receiver() &&
		int32(binary.BigEndian.Uint32(a.inner[8:])-binary.BigEndian.Uint32(b.inner[8:])) > 0
}

func (p packet) checksum() []byte {
	if p.protocol == unix.IPPROTO_UDP {
		return p.inner[6:8]
	}
	return p.inner[16:18]
}

// pseudo is the sum of its pseudo-header.
func (p packet) pseudo() uint16 {
	return sum(p.to.AsSlice(), uint64(sum(p.from.AsSlice(), uint64(p.protocol)+uint64(len(p.inner)))))
}

func (p packet) setChecksum() {
	clear(p.checksum())
	s := ^sum(p.inner, uint64(p.pseudo()))
	if s == 0 && p.protocol == unix.IPPROTO_UDP { // which would mean none
		s = 0xffff
	}
	binary.BigEndian.PutUint16(p.checksum(), s)
}

// partial reports whether the kernel has left the checksum to a device, or has had it checked by one
// (CHECKSUM_PARTIAL).
func (p packet) partial() bool { return binary.BigEndian.Uint16(p.checksum()) == p.pseudo() }

// finish computes a partial checksum. Any other stays, right or wrong.
func (p packet) finish() {
	if p.partial() {
		p.setChecksum()
	}
}

func (p packet) etherType() uint16 {
	if p.to.Is4() {
		return unix.ETH_P_IP
	}
	return unix.ETH_P_IPV6
}

// headerSize returns the size of a TCP packet's IP and TCP headers.
func (p packet) headerSize() int { return len(p.all) - len(p.inner) + int(p.inner[12]>>4)*4 }

// segmentCount returns the number of segments that a packet stands for, or 0 if it is complete or malformed.
func (p packet) segmentCount() int {
	if p.cut == 0 || p.protocol != unix.IPPROTO_TCP || p.inner[12]>>4 < 5 || p.headerSize() > len(p.all) {
		return 0
	}
	return (len(p.all) - p.headerSize() + int(p.cut) - 1) / int(p.cut)
}

// completeHeader sets the length in the IP header, and the checksum of IPv4.
func (p packet) completeHeader() {
	if !p.to.Is4() {
		binary.BigEndian.PutUint16(p.all[4:], uint16(len(p.inner)))
		return
	}
	binary.BigEndian.PutUint16(p.all[2:], uint16(len(p.all)))
	clear(p.all[10:12])
	binary.BigEndian.PutUint16(p.all[10:], ^sum(p.all[:len(p.all)-len(p.inner)], 0))
}

// split calls take with the first of several segments, and then overwrites it with the headers of the rest.
func (p packet) split(take func(first packet)) (rest packet) {
	head, cut, flags := p.headerSize(), int(p.cut), p.flags()
	first, rest := p, p
	first.all, first.inner = p.all[:head+cut], p.inner[:len(p.inner)-len(p.all)+head+cut]
	first.inner[13] &^= flagFin | flagPush
	first.completeHeader()
	first.setChecksum()
	take(first)
	rest.all, rest.inner = p.all[cut:], p.inner[cut:]
	copy(rest.all, p.all[:head])
	rest.inner[13] = flags &^ flagReduced
	binary.BigEndian.PutUint32(rest.inner[4:], binary.BigEndian.Uint32(rest.inner[4:])+uint32(cut))
	return rest
}

// segments calls take with each segment that a packet stands for, as a device does for TSO. It overwrites the packet.
func (p packet) segments(take func(packet)) {
	for p.segmentCount() > 1 {
		p = p.split(take)
	}
	if p.segmentCount() == 1 {
		p.completeHeader()
		p.setChecksum()
	}
	take(p)
}

// sum adds words in ones' complement: RFC 1071.
func sum(b []byte, s uint64) uint16 {
	var carry, swapped uint64
	for ; len(b) >= 32; b = b[32:] { // the order of the bytes can be put right in the end
		swapped, carry = bits.Add64(swapped, binary.LittleEndian.Uint64(b), 0)
		swapped, carry = bits.Add64(swapped, binary.LittleEndian.Uint64(b[8:]), carry)
		swapped, carry = bits.Add64(swapped, binary.LittleEndian.Uint64(b[16:]), carry)
		swapped, carry = bits.Add64(swapped, binary.LittleEndian.Uint64(b[24:]), carry)
		swapped, carry = bits.Add64(swapped, 0, carry)
		swapped += carry
	}
	s, carry = bits.Add64(s, bits.ReverseBytes64(swapped), 0)
	for ; len(b) >= 8; b = b[8:] {
		s, carry = bits.Add64(s, binary.BigEndian.Uint64(b), carry)
	}
	var rest [8]byte
	copy(rest[:], b)
	s, carry = bits.Add64(s, binary.BigEndian.Uint64(rest[:]), carry)
	for s = s>>32 + s&0xffffffff + carry; s > 0xffff; {
		s = s>>16 + s&0xffff
	}
	return uint16(s)
}
