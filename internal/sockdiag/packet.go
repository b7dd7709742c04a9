package sockdiag

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// From linux/packet_diag.h.
const (
	packetRequestSize, packetReplySize, membershipSize = 20, 16, 44 // struct packet_diag_req, _msg and _mclist

	showPacket = 0x0f // PACKET_SHOW_INFO, _MCLIST, _RING_CFG and _FANOUT

	attrInfo, attrMemberships, attrReceiveRing, attrSendRing, attrFanout = 0, 1, 2, 3, 4
)

// Packet describes a packet(7) socket.
type Packet struct {
	Inode       uint32
	Protocol    uint16 // 0: it receives nothing
	Interface   int32  // 0: all; -1: its interface has been removed
	Memberships []Membership

	ReceiveRing, SendRing []byte // struct tpacket_req3, or nil

	InFanout bool
	FanoutID uint16
}

// Membership is the effect of PACKET_ADD_MEMBERSHIP.
type Membership struct {
	Interface int32
	Count     uint32 // how often it was added
	Request   []byte // struct packet_mreq, with room for a longer address
}

// ListPacket calls each for every packet socket.
func ListPacket(each func(Packet)) error {
	request := make([]byte, packetRequestSize)
	request[0] = unix.AF_PACKET
	binary.NativeEndian.PutUint32(request[8:], showPacket)
	return query(unix.Socket, request, true, func(b []byte) {
		if len(b) >= packetReplySize {
			each(parsePacket(b))
		}
	})
}

func parsePacket(b []byte) Packet {
	s := Packet{Protocol: binary.NativeEndian.Uint16(b[2:]), Inode: u32(b, 4)}
	for kind, value := range attributes(b[packetReplySize:]) {
		switch kind {
		case attrInfo:
			s.Interface = int32(u32(value, 0))
		case attrMemberships:
			for ; len(value) >= membershipSize; value = value[membershipSize:] {
				s.Memberships = append(s.Memberships, Membership{Interface: int32(u32(value, 0)), Count: u32(value, 4),
					Request: slices.Concat(value[:4], value[8:membershipSize])})
			}
		case attrReceiveRing:
			s.ReceiveRing = slices.Clone(value)
		case attrSendRing:
			s.SendRing = slices.Clone(value)
		case attrFanout:
			s.InFanout, s.FanoutID = true, uint16(u32(value, 0))
		}
	}
	return s
}
