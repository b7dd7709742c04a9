package socket

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// An MPTCP listener migrates as a TCP listener. Its plain clients are ordinary TCP sockets already, and MPTCP clients
// fall back to TCP (RFC 8684, section 3.7). It accepts no filter, so a shadow drops the packets for it.

// checkMultipath fails unless an MPTCP socket listens. The others do not support TCP_REPAIR.
func checkMultipath(fd int) error {
	if listens, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN); listens == 0 {
		return errors.New("the socket uses MPTCP and is not a listener")
	}
	return nil
}

// Shadow returns a TCP listener that drops the new connections of the listener s, while those that have begun are
// completed. Of two equal listeners, the kernel prefers the newer (__inet_hash in net/ipv4/inet_hashtables.c).
//
// The shadow needs repair mode to share the port, and a listener cannot leave that mode; see Unshadow.
func (s *State) Shadow() (int, error) {
	return s.deafListener(func(r *repair) {
		r.setSocket(unix.SO_REUSEPORT, 0)
		r.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_ON))
	})
}

// IsShadow reports whether a listener comes from Shadow.
func IsShadow(fd int) bool {
	repairs, _ := unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR)
	return repairs != 0
}

// Unshadow returns an ordinary listener that can replace a shadow. It drops all packets until Restart.
func (s *State) Unshadow(shadow int) (int, error) {
	defer func() { _ = unix.SetsockoptInt(shadow, unix.SOL_SOCKET, unix.SO_REUSEPORT, 0) }()
	fd, err := s.deafListener(func(r *repair) {
		_ = unix.SetsockoptInt(shadow, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) // else bind(2) fails
		r.setSocket(unix.SO_REUSEADDR, 1)                                     // its connections may be there already
		r.setSocket(unix.SO_REUSEPORT, 1)
	})
	if err == nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, s.Option(unix.SOL_SOCKET, unix.SO_REUSEPORT))
	}
	return fd, err
}

// deafListener creates a copy of a listener that drops all packets. share lets it use the occupied port.
func (s *State) deafListener(share func(*repair)) (int, error) {
	local, _ := s.Names()
	r := &repair{}
	r.fd, r.err = s.Open()
	r.do("set the options", func() error { return SetOptions(r.fd, s.Options) })
	r.do("IP_FREEBIND", func() error { return unix.SetsockoptInt(r.fd, unix.SOL_IP, unix.IP_FREEBIND, 1) })
	r.do("SO_ATTACH_FILTER", func() error { return Deafen(r.fd) })
	share(r)
	r.do("bind", func() error { return unix.Bind(r.fd, SockaddrOf(local)) })
	if r.do("listen", func() error { return unix.Listen(r.fd, int(s.Backlog)) }); r.err != nil {
		_ = unix.Close(r.fd)
		return -1, fmt.Errorf("replace the MPTCP listener at %v: %w", local, r.err)
	}
	return r.fd, nil
}

// setSocket sets an option of level SOL_SOCKET.
func (r *repair) setSocket(name, value int) {
	r.do(fmt.Sprint("set socket option ", name), func() error {
		return unix.SetsockoptInt(r.fd, unix.SOL_SOCKET, name, value)
	})
}
