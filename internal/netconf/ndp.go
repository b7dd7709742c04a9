package netconf

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// Offsets in a frame without extension headers, and values from RFC 4861, section 4.
const (
	ndpNextHeader, ndpHopLimit, ndpSource = 20, 21, 22
	ndpType, ndpCode, ndpTarget           = 54, 55, 62
	ndpFrameSize                          = ndpTarget + 16

	solicitation, advertisement = 135, 136
	flagSolicited, flagOverride = 0x40, 0x20
	optionTargetAddress         = 2
	onLink                      = 255 // the hop limit that proves that no router has forwarded a packet
)

// ndp is the neighborProtocol of IPv6 (RFC 4861, RFC 4862).
type ndp struct {
	mac  net.HardwareAddr
	addr netip.Addr
}

func (ndp) String() string { return "neighbor discovery" }

// ndpFilter passes only neighbor solicitations and advertisements, so that other traffic is not copied to the socket.
func ndpFilter() []bpf.RawInstruction {
	const loadByte, jumpIfEqual = unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
	return []bpf.RawInstruction{
		{Op: loadByte, K: ndpNextHeader},
		{Op: jumpIfEqual, K: unix.IPPROTO_ICMPV6, Jf: 4},
		{Op: loadByte, K: ndpType},
		{Op: jumpIfEqual, K: solicitation, Jt: 1},
		{Op: jumpIfEqual, K: advertisement, Jf: 1},
		{Op: unix.BPF_RET, K: maxFrame},
		{Op: unix.BPF_RET},
	}
}

// group returns the solicited-node multicast address (RFC 4291, section 2.7.1).
func (d ndp) group() netip.Addr {
	a := d.addr.As16()
	return netip.AddrFrom16([16]byte{0: 0xff, 1: 2, 11: 1, 12: 0xff, 13: a[13], 14: a[14], 15: a[15]})
}

// join makes the network card and the switches deliver the solicitations for the address.
func (d ndp) join(link *net.Interface) (leave func(), err error) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	leave = func() { _ = unix.Close(fd) } // nothing was written
	membership := &unix.IPv6Mreq{Multiaddr: d.group().As16(), Interface: uint32(link.Index)}
	if err := unix.SetsockoptIPv6Mreq(fd, unix.SOL_IPV6, unix.IPV6_JOIN_GROUP, membership); err != nil {
		leave()
		return nil, os.NewSyscallError("join the multicast group", err)
	}
	return leave, nil
}

func (d ndp) probe() []byte {
	return d.frame(multicastMAC(d.group()), netip.IPv6Unspecified(), d.group(), solicitation, 0)
}

func (d ndp) announcement() []byte {
	all := netip.IPv6LinkLocalAllNodes()
	return d.frame(multicastMAC(all), d.addr, all, advertisement, flagOverride)
}

func (d ndp) answer(request []byte) []byte {
	from := netip.AddrFrom16([16]byte(request[ndpSource:]))
	if from.IsUnspecified() {
		return d.announcement()
	}
	return d.frame(request[6:12], d.addr, from, advertisement, flagSolicited|flagOverride)
}

func (d ndp) classify(frame []byte) (frameKind, net.HardwareAddr) {
	if len(frame) < ndpFrameSize || frame[ndpNextHeader] != unix.IPPROTO_ICMPV6 || frame[ndpHopLimit] != onLink ||
		frame[ndpCode] != 0 || netip.AddrFrom16([16]byte(frame[ndpTarget:])) != d.addr {
		return unrelated, nil
	}
	switch sender := frame[6:12]; {
	case frame[ndpType] == advertisement:
		return claiming, sender
	case frame[ndpType] != solicitation:
		return unrelated, nil
	case netip.AddrFrom16([16]byte(frame[ndpSource:])).IsUnspecified():
		return probing, sender
	default:
		return asking, sender
	}
}

// frame returns a solicitation or an advertisement whose target is the address.
func (d ndp) frame(toMAC []byte, from, to netip.Addr, kind, flags byte) []byte {
	message := append([]byte{kind, 0, 0, 0, flags, 0, 0, 0}, d.addr.AsSlice()...)
	if kind == advertisement {
		message = append(append(message, optionTargetAddress, 1), d.mac...)
	}
	length, addrs := byte(len(message)), append(from.AsSlice(), to.AsSlice()...)
	pseudoHeader := slices.Concat(addrs, []byte{0, length, 0, unix.IPPROTO_ICMPV6}) // RFC 8200, section 8.1
	binary.BigEndian.PutUint16(message[2:], checksum(append(pseudoHeader, message...)))
	return slices.Concat(toMAC, d.mac, binary.BigEndian.AppendUint16(nil, unix.ETH_P_IPV6),
		[]byte{6 << 4, 0, 0, 0, 0, length, unix.IPPROTO_ICMPV6, onLink}, addrs, message)
}

// multicastMAC returns the Ethernet address of a multicast group (RFC 2464, section 7).
func multicastMAC(group netip.Addr) []byte {
	return append([]byte{0x33, 0x33}, group.AsSlice()[12:]...)
}

// checksum returns the Internet checksum of an even number of bytes (RFC 1071).
func checksum(b []byte) uint16 {
	var sum uint32
	for word := range slices.Chunk(b, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}
