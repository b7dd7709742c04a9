package sockdiag

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// From linux/inet_diag.h.
const (
	inetRequestSize, inetReplySize = 56, 72 // struct inet_diag_req_v2, struct inet_diag_msg

	attrInetShutdown       = 8      // INET_DIAG_SHUTDOWN
	attrMark               = 15     // INET_DIAG_MARK
	attrOnlyV6, attrCgroup = 11, 21 // INET_DIAG_SKV6ONLY, INET_DIAG_CGROUP_ID
)

// Inet describes a TCP or UDP socket.
type Inet struct {
	State     uint8
	Local     netip.AddrPort // an IPv4-mapped address appears as IPv4
	Remote    netip.AddrPort // likewise
	Mark      uint32         // SO_MARK; 0 without CAP_NET_ADMIN
	OnlyV6    bool           // IPV6_V6ONLY
	Interface uint32         // the index of the interface that the socket is bound to, or 0
	Shutdown  uint8          // 1: it receives no more, 2: it sends no more, 3: both
	Queued    uint32         // of a connection: the bytes that are not read or not acknowledged
	UID       uint32
	Inode     uint32 // 0 if the socket is closed
	Cgroup    uint64 // the ID of the cgroup in which the socket was created
}

// ListInet calls each for every socket of an address family and IP protocol that is in one of the states.
func ListInet(family, protocol uint8, states uint32, each func(Inet)) error {
	return query(unix.Socket, inetRequest(family, protocol, states), true, func(b []byte) { parseInet(b, each) })
}

// FindTCP returns the TCP socket that connects two addresses, or else the socket that listens on local.
func FindTCP(local, remote netip.AddrPort) (found Inet, err error) {
	family := uint8(unix.AF_INET6)
	if local.Addr().Is4() {
		family = unix.AF_INET
	}
	request := inetRequest(family, unix.IPPROTO_TCP, allStates)
	binary.BigEndian.PutUint16(request[8:], local.Port())
	binary.BigEndian.PutUint16(request[10:], remote.Port())
	copy(request[12:], local.Addr().AsSlice())
	copy(request[28:], remote.Addr().AsSlice())
	binary.NativeEndian.PutUint64(request[48:], noCookie)
	err = query(unix.Socket, request, false, func(b []byte) { parseInet(b, func(s Inet) { found = s }) })
	return found, err
}

// FindUDP returns the UDP socket with a local port and an inode number, or the zero value.
func FindUDP(open Opener, family uint8, port uint16, inode uint32) (found Inet, err error) {
	request := inetRequest(family, unix.IPPROTO_UDP, allStates)
	binary.BigEndian.PutUint16(request[8:], port)
	err = query(open, request, true, func(b []byte) {
		parseInet(b, func(s Inet) {
			if s.Inode == inode {
				found = s
			}
		})
	})
	return found, err
}

// WatchClosedUDP returns a non-blocking descriptor that receives a message whenever a UDP socket is destroyed.
func WatchClosedUDP() (int, error) {
	const groups = 1<<1 | 1<<3 // SKNLGRP_INET_UDP_DESTROY, SKNLGRP_INET6_UDP_DESTROY
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return -1, err
	}
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

func inetRequest(family, protocol uint8, states uint32) []byte {
	b := make([]byte, inetRequestSize)
	b[0], b[1] = family, protocol
	binary.NativeEndian.PutUint32(b[4:], states)
	return b
}

// parseInet calls found with the socket that a reply describes, unless the reply is too short.
func parseInet(b []byte, found func(Inet)) {
	if len(b) < inetReplySize {
		return
	}
	endpoint := func(address, port []byte) netip.AddrPort {
		ip := netip.AddrFrom16([16]byte(address)).Unmap()
		if b[0] == unix.AF_INET {
			ip = netip.AddrFrom4([4]byte(address))
		}
		return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(port))
	}
	s := Inet{State: b[1], Local: endpoint(b[8:], b[4:]), Remote: endpoint(b[24:], b[6:]), Interface: u32(b, 40),
		Queued: u32(b, 56) + u32(b, 60), UID: u32(b, 64), Inode: u32(b, 68)}
	for kind, value := range attributes(b[inetReplySize:]) {
		switch {
		case kind == attrInetShutdown && len(value) == 1:
			s.Shutdown = value[0]
		case kind == attrOnlyV6 && len(value) == 1:
			s.OnlyV6 = value[0] != 0
		case kind == attrMark && len(value) == 4:
			s.Mark = binary.NativeEndian.Uint32(value)
		case kind == attrCgroup && len(value) == 8:
			s.Cgroup = binary.NativeEndian.Uint64(value)
		}
	}
	found(s)
}
