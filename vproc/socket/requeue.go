package socket

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Only accept(2) makes the data of a pending connection readable, and a connection cannot be put back. But a TCP
// socket can be disconnected and connected again. So the source accepts each connection, reads it to its end, and at
// once has the same client socket connect from the same port and write the same data. The target does the last step
// with its copies. See docs/decisions/0124-pending-connections.md.

// requeueTime limits each wait for the loopback interface.
const requeueTime = 2 * time.Second

// Client is the socket of a Pending connection.
type Client struct {
	*State
	FD int
}

// Names returns the addresses of the two ends.
func (p *Pending) Names() (client, server netip.AddrPort) {
	_, _ = client.UnmarshalBinary(p.Client), server.UnmarshalBinary(p.Server) // else Requeue fails
	return client, server
}

// Read sets s.Pending, where s is the state of the listener fd. The job must be frozen. shadow is the result of
// s.Shadow, or -1 after TurnAway. Afterwards the listener has the same connections again.
func (b *Backlog) Read(fd int, s *State, shadow int) error {
	spare, _ := sys.Inode(shadow) // if there is one
	if err := b.check(fd, s, spare); err != nil {
		return err
	}
	clients := map[netip.AddrPort]Client{}
	defer func() {
		for _, c := range clients {
			_ = unix.Close(c.FD)
		}
	}()
	for _, q := range b.queued {
		if q.open == nil {
			continue
		}
		c, err := openClient(q)
		if err != nil {
			return fmt.Errorf("its client at %v: %w", q.client, err)
		}
		clients[q.client] = c
	}
	var failed error
	for range b.queued {
		if p, err := readPending(fd, clients); err != nil {
			failed = cmp.Or(failed, fmt.Errorf("read a connection that is not accepted yet: %w", err))
		} else {
			s.Pending = append(s.Pending, p)
		}
	}
	if shadow < 0 {
		return cmp.Or(failed, s.Requeue(fd, clients), TurnAway(fd))
	}
	_ = unix.Shutdown(shadow, unix.SHUT_RD) // it keeps its port
	return cmp.Or(failed, s.Requeue(fd, clients), unix.Listen(shadow, int(s.Backlog)))
}

func openClient(q queued) (c Client, err error) {
	if c.FD, err = q.open(); err != nil {
		return c, err
	}
	if c.State, err = Look(c.FD); err == nil && find(c.Options, unix.SOL_SOCKET, filterOption) != nil {
		err = errWaiting(" from a socket with a filter")
	}
	if err != nil {
		_ = unix.Close(c.FD)
	}
	return c, err
}

// readPending accepts and reads the first connection of a listener, and leaves its client disconnected.
func readPending(listener int, clients map[netip.AddrPort]Client) (*Pending, error) {
	if Waiting(listener) == 0 { // accept(2) would block
		return nil, unix.EAGAIN
	}
	fd, peer, err := unix.Accept4(listener, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
	if err != nil {
		return nil, err
	}
	defer func() { _, _ = sys.Disconnect(fd), unix.Close(fd) }() // a reset leaves nothing in TIME-WAIT
	// After a crash, too, the client gets an error instead of an empty reply.
	_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	own, _ := unix.Getsockname(fd) // it is a socket
	c, isOpen := clients[unmapped(AddrOf(peer))]
	p := &Pending{Closed: !isOpen}
	p.Client, _ = unmapped(AddrOf(peer)).MarshalBinary() // never fails
	p.Server, _ = unmapped(AddrOf(own)).MarshalBinary()
	if isOpen {
		info, err := unix.GetsockoptTCPInfo(c.FD, unix.SOL_TCP, unix.TCP_INFO)
		p.WriteShut = err == nil && info.State != unix.BPF_TCP_ESTABLISHED
		_ = unix.Shutdown(c.FD, unix.SHUT_WR) // else the read fails
		defer func() { _ = sys.Disconnect(c.FD) }()
	}
	return p, p.readAll(fd)
}

func (p *Pending) readAll(fd int) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_OOBINLINE, 1); err != nil {
		return err
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1) // it is a socket
	room := make([]byte, 64<<10)
	for deadline := time.Now().Add(requeueTime); time.Now().Before(deadline); {
		ready := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		if n, _ := unix.Poll(ready, int(requeueTime.Milliseconds())); n <= 0 {
			continue
		}
		if urgent, _ := unix.IoctlGetUint32(fd, unix.SIOCATMARK); urgent != 0 { // a read stops before that byte
			p.Urgent = uint32(len(p.Data)) + 1
		}
		n, err := unix.Read(fd, room)
		if n > 0 {
			p.Data, deadline = append(p.Data, room[:n]...), time.Now().Add(requeueTime)
		} else if !errors.Is(err, unix.EAGAIN) {
			return err
		}
	}
	return unix.ETIMEDOUT
}

// Requeue makes the Pending connections of the listener fd. clients has their unconnected sockets by their addresses.
// The listener is left hearing.
func (s *State) Requeue(fd int, clients map[netip.AddrPort]Client) error {
	Hear(fd) // the connections inherit the filter and the options
	err := SetOptions(fd, s.Options)
	_ = unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_DEFER_ACCEPT, 0) // else one without data would not be queued
	_ = unix.Listen(fd, math.MaxInt32)                                 // others may connect meanwhile
	for _, p := range s.Pending {
		from, _ := p.Names()
		if failed := p.requeue(fd, clients[from]); failed != nil {
			err = cmp.Or(err, fmt.Errorf("connect again from %v: %w", from, failed))
		}
	}
	return cmp.Or(err, unix.Listen(fd, int(s.Backlog)), SetOptions(fd, s.Options))
}

func (p *Pending) requeue(listener int, c Client) (err error) {
	if p.Closed {
		c.State = &State{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, Local: p.Client, Remote: p.Server}
		if from, _ := p.Names(); from.Addr().Is4() {
			c.Family = unix.AF_INET
		}
		if c.FD, err = c.Open(); err != nil {
			return err
		}
		defer func() { _ = unix.Close(c.FD) }()
	}
	if c.State == nil || int(p.Urgent) > len(p.Data) {
		return errors.New("the socket description is damaged")
	}
	before := Waiting(listener)
	if err = c.prepare(); err == nil {
		err = p.dial(c)
	}
	for deadline := time.Now().Add(requeueTime); err == nil && Waiting(listener) <= before; {
		if _, _ = unix.Poll(nil, 1); time.Now().After(deadline) {
			err = unix.ETIMEDOUT
		}
	}
	if err != nil {
		_ = sys.Disconnect(c.FD) // the server must not get a part of the data
	} else if c.ReadShut {
		err = unix.Shutdown(c.FD, unix.SHUT_RD)
	}
	return cmp.Or(err, SetOptions(c.FD, c.Options))
}

// prepare gives an unconnected client its port, and room for all its data.
func (c Client) prepare() error {
	local, _ := c.Names()
	if c.WildcardSource().IsValid() {
		local = netip.AddrPortFrom(netip.IPv6Unspecified(), local.Port())
	}
	r := &repair{fd: c.FD}
	r.setSocket(unix.SO_SNDBUFFORCE, 2*maxQueue)
	r.set(unix.TCP_NOTSENT_LOWAT, int32(2*maxQueue))
	r.do("SO_SNDTIMEO", func() error {
		limit := unix.NsecToTimeval(int64(requeueTime))
		return unix.SetsockoptTimeval(c.FD, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit)
	})
	r.set(unix.TCP_REPAIR, int32(unix.TCP_REPAIR_ON)) // other connections may have the same port
	r.do("bind", func() error {
		if err := unix.Bind(c.FD, SockaddrOf(local)); !errors.Is(err, unix.EINVAL) { // the program has bound it
			return err
		}
		return nil
	})
	return cmp.Or(r.err, unix.SetsockoptInt(c.FD, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP))
}

// dial connects and writes. A deputy does that, so that no crash leaves a connection without its data.
func (p *Pending) dial(c Client) error {
	local, remote := c.Names()
	fd, to := uint64(c.FD), encodeName(remote)
	connect := sys.Call{Nr: unix.SYS_CONNECT, Args: [6]uint64{fd, 0, uint64(len(to))},
		Mem: []sys.Memory{{Arg: 1, Data: to}}}
	wanted, _ := binary.Append(nil, binary.NativeEndian, unix.PollFd{Fd: int32(c.FD), Events: unix.POLLOUT})
	limit, _ := binary.Append(nil, binary.NativeEndian, unix.NsecToTimespec(int64(requeueTime)))
	wait := sys.Call{Nr: unix.SYS_PPOLL, Args: [6]uint64{0, 1},
		Mem: []sys.Memory{{Arg: 0, Data: wanted}, {Arg: 2, Data: limit}}}
	calls := []sys.Call{sys.ContinueOrphan(), connect, wait, connect} // the second ends a non-blocking one
	const connected = 3
	if p.Urgent > 0 {
		calls = append(calls, sendCall(c.FD, p.Data[:p.Urgent], unix.MSG_OOB))
	}
	if rest := p.Data[p.Urgent:]; len(rest) > 0 {
		calls = append(calls, sendCall(c.FD, rest, 0))
	}
	if err := sys.Deputize(sys.Identity{Self: true}, calls); err != nil {
		return err
	} else if errno := calls[connected].Errno(); errno != 0 && errno != unix.EISCONN {
		return errno
	} else if name, _ := unix.Getsockname(c.FD); AddrOf(name) != local {
		return ErrSource
	} else if err := checkSent(calls[connected+1:]); err != nil || !p.WriteShut {
		return err
	}
	return unix.Shutdown(c.FD, unix.SHUT_WR)
}

// sendCall is a send(2) that does not block.
func sendCall(fd int, data []byte, flags uint64) sys.Call {
	c := sys.Call{Nr: unix.SYS_SENDTO,
		Args: [6]uint64{uint64(fd), 0, uint64(len(data)), flags | unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL}}
	if len(data) > 0 {
		c.Mem = []sys.Memory{{Arg: 1, Data: data}}
	}
	return c
}

// checkSent fails unless calls of sendCall have sent all their data.
func checkSent(calls []sys.Call) error {
	for _, c := range calls {
		if c.Ret != int64(c.Args[2]) {
			return cmp.Or(c.Errno(), unix.ENOBUFS)
		}
	}
	return nil
}

// encodeName returns a struct sockaddr_in or sockaddr_in6.
func encodeName(a netip.AddrPort) []byte {
	name, family, at := make([]byte, unix.SizeofSockaddrInet6), uint16(unix.AF_INET6), 8
	if a.Addr().Is4() {
		name, family, at = name[:unix.SizeofSockaddrInet4], unix.AF_INET, 4
	}
	binary.NativeEndian.PutUint16(name, family)
	binary.BigEndian.PutUint16(name[2:], a.Port())
	copy(name[at:], a.Addr().AsSlice())
	return name
}
