package socket

import (
	"net/netip"

	"golang.org/x/sys/unix"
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

// IsRestored reports whether a connection that has not been started comes from Make rather than from Placeholder.
func IsRestored(fd int) bool {
	free, _ := unix.GetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND)
	return free != 0
}
