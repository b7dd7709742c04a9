package socket

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A connection that both sides have shut down can still have unread data. Repair mode cannot make such a socket. So
// the new one connects to itself on the loopback interface, writes that data, and shuts down.

// ErrUnread is the error for such a socket where it cannot migrate.
var ErrUnread = fmt.Errorf("the socket is not connected, but has unread data; %w", ErrBusy)

// peekUnread sets s.Unread.
func (s *State) peekUnread(fd int) error {
	size, _ := unix.IoctlGetInt(fd, unix.SIOCINQ) // it does not listen
	offset, unsupported := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF)
	if size == 0 {
		return nil
	} else if !s.Ended || size > maxQueue || unsupported == nil && offset >= 0 ||
		sys.Events(fd, unix.POLLPRI)&unix.POLLPRI != 0 {
		return ErrUnread
	}
	room := make([]byte, size+1)
	if n, _, _ := unix.Recvfrom(fd, room, unix.MSG_PEEK|unix.MSG_DONTWAIT); n != size {
		return ErrUnread
	}
	s.Unread = room[:size]
	return nil
}

// Concluded returns s, or an ended socket if only the FINs of its connection remain to be repeated. Without a peer,
// they would be answered with a reset.
func (s *State) Concluded() *State {
	c := s.Connection
	if !s.PeerClosed || !c.GetWriteShut() || len(c.Written) > 0 {
		return s
	}
	return &State{Family: s.Family, Protocol: s.Protocol, Local: s.Local, Options: s.Options, Ended: true,
		ReadShut: true, Unread: c.Received}
}

// refill gives a new socket the Unread data. It must not have its options yet.
func (s *State) refill(fd int) error {
	host := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	if s.Family == unix.AF_INET6 {
		host = netip.AddrFrom16(host.As16())
		_ = unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_V6ONLY, 0) // else bind(2) fails
	}
	r := &repair{fd: fd}
	r.setSocket(unix.SO_RCVBUFFORCE, 2*maxQueue)
	r.setSocket(unix.SO_SNDBUFFORCE, 2*maxQueue)
	r.set(unix.TCP_NOTSENT_LOWAT, int32(2*maxQueue))
	r.do("bind", func() error { return unix.Bind(fd, SockaddrOf(netip.AddrPortFrom(host, 0))) })
	r.do("connect to itself", func() error {
		name, _ := unix.Getsockname(fd) // it is bound
		limit := unix.NsecToTimeval(int64(requeueTime))
		return cmp.Or(unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit), unix.Connect(fd, name))
	})
	r.write(s.Unread)
	r.do("shutdown", func() error { return unix.Shutdown(fd, unix.SHUT_WR) })
	r.do("await its own data", func() error {
		for deadline := time.Now().Add(requeueTime); time.Now().Before(deadline); _, _ = unix.Poll(nil, 1) {
			if info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO); err != nil ||
				info.State == unix.BPF_TCP_CLOSE {
				break
			}
		}
		if size, _ := unix.IoctlGetInt(fd, unix.SIOCINQ); size != len(s.Unread) {
			return unix.ETIMEDOUT
		}
		return nil
	})
	return r.err
}
