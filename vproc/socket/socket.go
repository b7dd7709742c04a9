package socket

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sockdiag"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// ErrBusy is in the error about a state that a running program usually leaves soon.
var ErrBusy = errors.New("try again")

// Look describes all of a socket but its connection, and disturbs nothing.
func Look(fd int) (*State, error) {
	family, err1 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	protocol, err2 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	kind, err3 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	own, err4 := unix.Getsockname(fd)
	s := &State{Family: int32(family), Protocol: int32(protocol)}
	if protocol == unix.IPPROTO_MPTCP {
		s.Protocol, s.Multipath, err2 = unix.IPPROTO_TCP, true, checkMultipath(fd)
	}
	if family != unix.AF_INET && family != unix.AF_INET6 || kind != s.kind() {
		return nil, cmp.Or(err1, errors.New("only TCP, UDP and Unix sockets can be migrated"))
	}
	if err := cmp.Or(err2, err3, err4); err != nil {
		return nil, err
	}
	peer, _ := unix.Getpeername(fd) // if it has one
	local, remote := AddrOf(own), AddrOf(peer)
	if layer, _ := unix.GetsockoptString(fd, unix.SOL_TCP, unix.TCP_ULP); layer != "" && !s.Multipath {
		return nil, errors.New("the socket uses kernel TLS")
	} else if local.Addr().IsMulticast() {
		return nil, errors.New("the socket is bound to a multicast group")
	}
	s.Local, _ = local.MarshalBinary() // never fails
	s.Remote, _ = remote.MarshalBinary()
	s.ReadShut = sys.Events(fd, unix.POLLRDHUP)&unix.POLLRDHUP != 0
	var err error
	if s.UDP() {
		s.WriteShut = isWriteShut(fd, family, local.Port())
	} else {
		err = s.lookAtTCP(fd)
	}
	if err == nil {
		s.Options, err = optionsOf(fd, family, s.class())
	}
	if err != nil {
		return nil, err
	}
	return s, s.checkHidden(fd)
}

// isWriteShut reports whether shutdown(2) has ended the output of a UDP socket. Unless it has ended the input too,
// only sock_diag(7) tells that, and only if the socket has a port and the kernel has the module udp_diag.
func isWriteShut(fd, family int, port uint16) bool {
	const sendShutdown = 2
	if both := sys.Events(fd, 0)&unix.POLLHUP != 0; both || port == 0 {
		return both
	}
	open := func(family, kind, protocol int) (int, error) { return usock.Beside(fd, family, kind, protocol) }
	inode, _ := sys.Inode(fd) // it is open
	found, _ := sockdiag.FindUDP(open, uint8(family), port, uint32(inode))
	return found.Shutdown&sendShutdown != 0
}

func (s *State) class() class {
	switch {
	case s.UDP():
		return classUDP
	case s.Connection != nil || s.Connecting || s.Ended || s.Unaccepted:
		return classConnection
	}
	return classIdle
}

// kind is the type that the protocol has, or none.
func (s *State) kind() int {
	return map[int32]int{unix.IPPROTO_TCP: unix.SOCK_STREAM, unix.IPPROTO_UDP: unix.SOCK_DGRAM}[s.Protocol]
}

// UDP reports whether that is its protocol; else it is TCP.
func (s *State) UDP() bool { return s.Protocol == unix.IPPROTO_UDP }

// SharesPort reports whether it has SO_REUSEPORT.
func (s *State) SharesPort() bool { return s.Option(unix.SOL_SOCKET, unix.SO_REUSEPORT) != 0 }

// Names is its addresses. A port of 0 says that it has none.
func (s *State) Names() (local, remote netip.AddrPort) {
	_, _ = local.UnmarshalBinary(s.Local), remote.UnmarshalBinary(s.Remote) // else there is none
	return local, remote
}

// Reachable reports whether packets may come for it.
func (s *State) Reachable() bool {
	local, _ := s.Names()
	return local.Port() != 0 && !s.Ended && !s.Bound
}

// Open makes a socket of its kind, in the network namespace of the calling thread.
func (s *State) Open() (int, error) {
	return unix.Socket(int(s.Family), s.kind()|unix.SOCK_CLOEXEC, int(s.Protocol))
}

// ErrSource is the error of Make if the kernel has chosen another local address; see State.WildcardSource.
var ErrSource = errors.New("the socket has got another local address")

// WildcardSource returns the local address of a connected IPv6 socket without IPV6_V6ONLY, or the zero value. Binding
// to that address would set the option for good (__inet6_bind in net/ipv6/af_inet6.c). So Make binds to the wildcard
// address, and relies on the kernel to choose this one.
func (s *State) WildcardSource() netip.Addr {
	local, remote := s.Names()
	if !local.Addr().Unmap().Is6() || remote.Port() == 0 || s.Option(unix.SOL_IPV6, unix.IPV6_V6ONLY) != 0 {
		return netip.Addr{}
	}
	return local.Addr()
}

// SetV6Only lets Make succeed after ErrSource, with a new socket.
func (s *State) SetV6Only() {
	s.Options = slices.Insert(slices.DeleteFunc(s.Options, func(o *Option) bool {
		return o.is(unix.SOL_IPV6, unix.IPV6_V6ONLY)
	}), 0, &Option{Level: unix.SOL_IPV6, Name: unix.IPV6_V6ONLY, Value: []byte{1, 0, 0, 0}})
}

// Make makes the result of Open the socket. It sends nothing until Start, and may be closed until then.
func (s *State) Make(fd int) error {
	if err := s.make(fd); err != nil || !s.Connecting {
		return err
	}
	return endTrialConnect(fd)
}

func (s *State) make(fd int) error {
	if len(s.Unread) > 0 {
		if err := s.refill(fd); err != nil {
			return err
		}
	}
	if err := SetOptions(fd, s.Options); err != nil {
		return err
	}
	local, remote := s.Names()
	if !s.Reachable() && !s.Bound {
		return nil
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1); err != nil {
		return err
	}
	if s.Unaccepted { // see Requeue
		return nil
	} else if s.Bound {
		if err := unix.Bind(fd, SockaddrOf(local)); err != nil {
			return fmt.Errorf("bind to %v: %w", local, err)
		}
		return nil
	}
	if s.Detached && remote.Port() != 0 && !local.Addr().Unmap().IsLoopback() {
		// Its address has not arrived yet, and IPv4 finds no route from a foreign one (ip_route_output_key_hash_rcu).
		if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_TRANSPARENT, 1); err != nil {
			return fmt.Errorf("IP_TRANSPARENT: %w", err)
		}
	}
	if !s.WildcardSource().IsValid() {
		return s.attach(fd, local, remote)
	}
	err := s.attach(fd, netip.AddrPortFrom(netip.IPv6Unspecified(), local.Port()), remote)
	if name, _ := unix.Getsockname(fd); err != nil || AddrOf(name) != local {
		return ErrSource // the next attempt reports any other error
	}
	return nil
}

// attach gives a socket its addresses.
func (s *State) attach(fd int, local, remote netip.AddrPort) error {
	if s.Connection != nil {
		return s.Connection.make(fd, local, remote)
	} else if s.Connecting {
		return trialConnect(fd, local, remote)
	}
	if !s.UDP() || !s.Detached {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) // its connections may be there already
	}
	if s.Sibling { // the program may have cleared it after listen(2)
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
	}
	var err error
	if !s.UDP() && (s.Detached || s.Sibling) { // nobody holds back its packets
		err = Deafen(fd)
	}
	if err == nil {
		err = unix.Bind(fd, SockaddrOf(local))
	}
	switch {
	case err != nil:
	case s.Listens:
		err = unix.Listen(fd, int(s.Backlog))
	case remote.Port() != 0:
		err = unix.Connect(fd, SockaddrOf(remote))
	}
	if err != nil {
		return fmt.Errorf("%v: %w", local, err)
	}
	return nil
}

// Start lets the socket of Make send and receive.
func (s *State) Start(fd int) error { return cmp.Or(s.start(fd), SetOptions(fd, s.Options)) }

// Restart is Start for a listener or UDP socket that has been a placeholder, and so has outdated options.
func (s *State) Restart(fd int) error { return cmp.Or(s.start(fd), ReplaceOptions(fd, s.Options)) }

// Hear calls the function Hear for a TCP socket.
func (s *State) Hear(fd int) {
	if !s.UDP() {
		Hear(fd)
	}
}

func (s *State) start(fd int) (err error) {
	s.Hear(fd)
	switch {
	case s.Connection != nil:
		err = s.Connection.start(fd, !s.PeerClosed)
	case s.Connecting:
		_, remote := s.Names()
		err = beginConnect(fd, remote)
	case s.Listens:
		err = unix.Listen(fd, int(s.Backlog))
	case s.Ended, s.WriteShut:
		_ = unix.Shutdown(fd, unix.SHUT_WR) // it says ENOTCONN, and does it
	}
	if s.ReadShut {
		_ = unix.Shutdown(fd, unix.SHUT_RD)
	}
	return err
}

// Remainder returns s without the parts that only Make needs.
func (s *State) Remainder() *State {
	rest := &State{Family: s.Family, Protocol: s.Protocol, Local: s.Local, Remote: s.Remote, Options: s.Options,
		Listens: s.Listens, Backlog: s.Backlog, ReadShut: s.ReadShut, Ended: s.Ended, Multipath: s.Multipath,
		Connecting: s.Connecting, Detached: s.Detached, PeerClosed: s.PeerClosed, Sibling: s.Sibling,
		WriteShut: s.WriteShut, Bound: s.Bound, Unaccepted: s.Unaccepted}
	if c := s.Connection; c != nil {
		rest.Connection = &Connection{Written: c.Written[c.Sent:], WrittenAt: c.WrittenAt + c.Sent,
			WriteShut: c.WriteShut}
	}
	return rest
}

// Suspend prepares for another Start after one that may have been interrupted. The program must not have used the
// socket.
func (s *State) Suspend(fd int) error {
	c, r := s.Connection, &repair{fd: fd}
	if c == nil {
		return nil
	}
	r.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_ON))
	_, end := r.peek(sendQueue, 0)
	c.Sent = min(end-c.WrittenAt, uint32(len(c.Written)))
	return r.err
}

// AddrOf is the address of IP in a name, or none.
func AddrOf(name unix.Sockaddr) netip.AddrPort {
	switch a := name.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port))
	}
	return netip.AddrPort{}
}

// SockaddrOf is the reverse.
func SockaddrOf(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}
