package socket

import (
	"cmp"
	"net/netip"

	"golang.org/x/sys/unix"

	"ssi/internal/sockmark"
)

// deaf makes a socket of TCP for an address that hears nothing.
func deaf(local netip.AddrPort) *repair {
	s := &State{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP}
	if local.Addr().Is4() {
		s.Family = unix.AF_INET
	}
	r := &repair{}
	r.fd, r.err = s.Open()
	r.do("SO_ATTACH_FILTER", func() error { return Deafen(r.fd) })
	return r
}

// Placeholder is a socket that has the names of a connection, hears nothing and says nothing.
func Placeholder(local, remote netip.AddrPort) (int, error) {
	r := deaf(local)
	r.setSocket(unix.SO_MARK, sockmark.Elsewhere)
	if r.connect(local, remote, 1, 1); r.err != nil {
		_ = unix.Close(r.fd)
		return -1, r.err
	}
	return r.fd, nil
}

// Guard returns a listener that hears nothing. It prevents resets while no socket has the addresses of a connection.
func Guard(local netip.AddrPort) (int, error) {
	guard := deaf(local)
	guard.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_ON)) // which lets it have a port that is in use
	guard.do("bind to "+local.String(), func() error { return unix.Bind(guard.fd, SockaddrOf(local)) })
	if guard.do("listen", func() error { return unix.Listen(guard.fd, 1) }); guard.err != nil {
		_ = unix.Close(guard.fd)
		return -1, guard.err
	}
	return guard.fd, nil
}

// Reserve returns a listener that hears nothing. Unlike Guard, it fails if another socket listens at the address.
func Reserve(local netip.AddrPort) (int, error) {
	r := deaf(local)
	r.setSocket(unix.SO_REUSEADDR, 1)
	r.do("bind", func() error { return unix.Bind(r.fd, SockaddrOf(local)) })
	if r.do("listen", func() error { return unix.Listen(r.fd, 1) }); r.err != nil {
		_ = unix.Close(r.fd)
		return -1, r.err
	}
	return r.fd, nil
}

// IsRestored reports whether a connection that has not been started comes from Make rather than from Placeholder.
func IsRestored(fd int) bool {
	free, _ := unix.GetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND)
	return free != 0
}

// DescribePlaceholder returns what NewPlaceholder needs to replace a listener or UDP socket that reserves a port.
func DescribePlaceholder(fd int) (*State, error) {
	family, class, err := classify(fd)
	own, failed := unix.Getsockname(fd)
	peer, _ := unix.Getpeername(fd) // if it has one
	s := &State{Family: int32(family), Protocol: unix.IPPROTO_UDP}
	if class != classUDP {
		s.Protocol, s.Listens, s.Backlog = unix.IPPROTO_TCP, true, 1
	}
	s.Local, _ = AddrOf(own).MarshalBinary() // never fails
	s.Remote, _ = AddrOf(peer).MarshalBinary()
	for g, o := range readOptions(fd, family, class) {
		if g.refusal == "" {
			s.Options = append(s.Options, o)
		}
	}
	return s, cmp.Or(err, failed)
}

// NewPlaceholder creates the socket that DescribePlaceholder has described. A listener drops all packets.
func (s *State) NewPlaceholder() (int, error) {
	fd, err := s.Open()
	if err == nil && s.Listens {
		err = Deafen(fd)
	}
	if err == nil {
		err = s.Make(fd)
	}
	if err == nil {
		err = SetOptions(fd, s.Options) // Make has changed some
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}
