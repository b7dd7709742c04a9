package socket

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sockdiag"
)

// maxMemberships limits how often a packet socket may have used PACKET_ADD_MEMBERSHIP.
const maxMemberships = 256

func listPacket() (all []sockdiag.Packet, err error) {
	if err = sockdiag.ListPacket(func(s sockdiag.Packet) { all = append(all, s) }); err != nil {
		return nil, fmt.Errorf("list the packet sockets (module af_packet_diag): %w", err)
	}
	return all, nil
}

// describePacket completes the description of a packet socket.
func (l *LowLevel) describePacket(fd int, inode uint64) error {
	all, err := listPacket()
	i := slices.IndexFunc(all, func(s sockdiag.Packet) bool { return uint64(s.Inode) == inode })
	if i < 0 {
		return cmp.Or(err, errors.New("the kernel does not list the socket"))
	}
	own := all[i]
	switch {
	case own.Interface != 0 && own.Interface != loopbackIndex:
		return errors.New("the socket " + onInterface)
	case own.Interface == 0 && own.Protocol == unix.ETH_P_ALL:
		return errors.New("the socket captures all traffic of this node")
	}
	protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, own.Protocol))
	if l.Protocol = 0; l.Type != unix.SOCK_PACKET { // it receives nothing before it has its filter and its name
		l.Name = encodeFixed(unix.RawSockaddrLinklayer{Family: unix.AF_PACKET, Protocol: protocol,
			Ifindex: own.Interface})
	} else if l.Protocol = int32(protocol); own.Interface != 0 {
		l.Name = make([]byte, 16) // struct sockaddr
		copy(l.Name, append(encodeFixed(uint16(unix.AF_PACKET)), loopback...))
	}
	return cmp.Or(l.describeMemberships(own), l.describeRings(fd, own), l.describeFanout(fd, own, all))
}

func (l *LowLevel) describeMemberships(own sockdiag.Packet) error {
	for _, m := range own.Memberships {
		if m.Interface != loopbackIndex {
			return errors.New("the socket has a membership on an interface of this node")
		} else if len(l.Requests)+int(m.Count) > maxMemberships {
			return fmt.Errorf("the socket has more than %d memberships", maxMemberships)
		}
		for range m.Count {
			l.request(unix.SOL_PACKET, unix.PACKET_ADD_MEMBERSHIP, m.Request)
		}
	}
	return nil
}

// describeRings fails if a ring has been used. Linux can neither report nor set its position.
func (l *LowLevel) describeRings(fd int, own sockdiag.Packet) error {
	if own.ReceiveRing != nil {
		l.request(unix.SOL_PACKET, unix.PACKET_RX_RING, own.ReceiveRing)
	}
	if own.SendRing != nil {
		l.request(unix.SOL_PACKET, unix.PACKET_TX_RING, own.SendRing)
	}
	if l.RingSize() == 0 {
		return nil
	}
	rings, err := unix.Mmap(fd, 0, int(l.RingSize()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("map its rings: %w", err)
	}
	defer func() { _ = unix.Munmap(rings) }()
	if slices.ContainsFunc(rings, func(b byte) bool { return b != 0 }) {
		return errors.New("the socket has used its ring, whose position cannot be restored")
	}
	return nil
}

// RingSize returns the size in bytes of a packet socket's mapping, or 0.
func (l *LowLevel) RingSize() (size uint64) {
	for _, name := range []int{unix.PACKET_RX_RING, unix.PACKET_TX_RING} {
		var ring unix.TpacketReq
		_, _ = binary.Decode(find(l.Requests, unix.SOL_PACKET, name).GetValue(), binary.NativeEndian, &ring) // if any
		size += uint64(ring.Block_size) * uint64(ring.Block_nr)
	}
	return size
}

func (l *LowLevel) describeFanout(fd int, own sockdiag.Packet, all []sockdiag.Packet) error {
	if !own.InFanout {
		return nil
	}
	value, err := unix.GetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_FANOUT)
	if mode := uint8(value >> 16); mode == unix.PACKET_FANOUT_CBPF || mode == unix.PACKET_FANOUT_EBPF {
		return errors.New("the socket's fanout group has a program, which cannot be read")
	}
	if slices.ContainsFunc(all, func(s sockdiag.Packet) bool {
		return s.InFanout && s.FanoutID == own.FanoutID && s.Inode != own.Inode
	}) {
		return errors.New("the socket shares its packets with others (PACKET_FANOUT)")
	}
	l.request(unix.SOL_PACKET, unix.PACKET_FANOUT, encodeFixed(uint32(value)))
	return err
}

// checkFanoutFree fails if the socket would join a fanout group that this node has already.
func (l *LowLevel) checkFanoutFree() error {
	fanout := find(l.Requests, unix.SOL_PACKET, unix.PACKET_FANOUT)
	if fanout == nil {
		return nil
	}
	all, err := listPacket()
	id := uint16(numberOf(fanout.Value))
	if slices.ContainsFunc(all, func(s sockdiag.Packet) bool { return s.InFanout && s.FanoutID == id }) {
		return fmt.Errorf("fanout group %d is in use on the target", id)
	}
	return err
}
