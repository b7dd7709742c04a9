package socket

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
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

// Replace takes its names from a mute connection, and calls f, which is to give them to another socket. What comes
// between goes to a listener that hears nothing; without one the kernel would reset the connection.
func Replace(old int, local netip.AddrPort, f func() error) error {
	guard := deaf(local)
	defer func() { _ = unix.Close(guard.fd) }()
	guard.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_ON)) // which lets it have a port that is in use
	guard.do("bind to "+local.String(), func() error { return unix.Bind(guard.fd, SockaddrOf(local)) })
	guard.do("listen", func() error { return unix.Listen(guard.fd, 1) })
	guard.do("disconnect", func() error { return sys.Disconnect(old) })
	if guard.err != nil {
		return guard.err
	}
	return f()
}
