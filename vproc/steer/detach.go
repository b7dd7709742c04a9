package steer

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// With Departure.Detach, a socket that does not use one of the node's own addresses is detached: it is restored in the
// target's own network namespace, and has no owner, placeholder or route afterwards.

// errNeedsSource is the reason why Departure.Detach refuses a file.
var errNeedsSource = errors.New("it would need a relay to the node that the process leaves for good")

// detachable reports whether a socket of this node can work on another without forwarding.
func (f flow) detachable() bool {
	if f.connection() {
		return f.Local.addr().IsLoopback() && f.Remote.addr().IsLoopback()
	}
	return f.Local.addr().IsLoopback() || f.Local.addr().IsUnspecified()
}

// detaches reports whether a socket of this node is to be detached.
func (d *Departure) detaches(f flow) bool {
	return d.Detach && f.detachable() || slices.Contains(d.Addresses, f.Local.addr()) ||
		len(d.Addresses) > 0 && f.Local.addr().IsUnspecified()
}

// checkDetached fails if a socket would lose something without a placeholder. It sets PeerClosed.
func (l *leaving) checkDetached() error {
	switch {
	case l.Joined:
		return errors.New("the socket has joined a multicast group on the node that the process leaves for good")
	case l.UDP() && sys.Events(l.fd, unix.POLLIN)&unix.POLLIN != 0 && !l.ReadShut:
		return fmt.Errorf("the socket has unread datagrams; %w", socket.ErrBusy)
	case l.Connecting && !l.flow.Local.addr().IsLoopback(): // the target cannot send its SYN yet
		return fmt.Errorf("%s is connecting; %w", l.flow, socket.ErrBusy)
	case l.Connection != nil && l.flow.peerOnOwner() && l.ReadShut:
		// A restored socket has not received the FIN of its predecessor, but the peer knows that it has arrived.
		received := socket.ReceivedFin(l.fd)
		peer, err := peerOf(l.flow)
		l.PeerClosed = peer.inode == 0 &&
			(received || slices.Contains([]uint8{0, unix.BPF_TCP_FIN_WAIT2, unix.BPF_TCP_TIME_WAIT}, peer.state))
		return err
	}
	return nil
}

// peerOf returns the other end of a loopback connection, or the zero value.
func peerOf(f flow) (entry, error) {
	all, err := ownSockets(unix.IPPROTO_TCP)
	if i := slices.IndexFunc(all, func(e entry) bool { return e.flow == f.reversed() }); i >= 0 {
		return all[i], err
	}
	return entry{}, err
}

// ownSockets lists the sockets in the node's own network namespace.
func ownSockets(protocol uint8) ([]entry, error) { return (*netns)(nil).sockets(protocol) }

// checkPeer fails unless the other end of a detached connection is among the sockets that leave.
func (l *leaving) checkPeer(group map[flow]*leaving) error {
	peer := l.flow.reversed()
	if l.Connecting {
		if slices.ContainsFunc(peer.bound(), func(f flow) bool { return group[f] != nil && group[f].Detached }) {
			return nil
		}
		return fmt.Errorf("%s is connecting; %w", l.flow, socket.ErrBusy)
	}
	if l.PeerClosed || group[peer] != nil && group[peer].Detached {
		return nil
	}
	if other, err := peerOf(l.flow); err == nil && other.inode == 0 {
		return fmt.Errorf("the other end of %s is being accepted or closed; %w", l.flow, socket.ErrBusy)
	}
	return fmt.Errorf("the other end of %s stays: %w", l.flow, errNeedsSource)
}

// forget ends the route of a detached socket that has left. The lock is held.
func (s *Steering) forget(f flow) {
	s.routes[f].queue.drain(&s.queued, func(packet) {})
	s.setHolder(s.routes[f], nil) // a connection that began at a mirror may have one
	s.removeRoute(f)
}

// settle restores a detached socket that comes from a node.
func (a *Arrival) settle(in *arriving, source id.Node) error {
	if in.Listens {
		a.s.mu.Lock()
		a.s.freePort(in.flow.Local.Port)
		a.s.mu.Unlock()
	}
	err := a.s.checkPortUnshared(in, source)
	if err == nil {
		err = a.restore(in, nil)
	}
	if errors.Is(err, unix.EADDRINUSE) || errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("%s is in use on the target: %w", in.flow, unix.EADDRINUSE)
	}
	return err
}

// checkPortUnshared fails if the options of a socket would let it share its port with one that is not arriving with
// it. In all other cases bind(2) detects the conflict.
func (s *Steering) checkPortUnshared(in *arriving, source id.Node) error {
	if in.flow.connection() || !in.SharesPort() && (!in.UDP() || in.Option(unix.SOL_SOCKET, unix.SO_REUSEADDR) == 0) {
		return nil
	}
	all, err := ownSockets(in.flow.Protocol)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range all {
		overlaps := e.Local.Port == in.flow.Local.Port && !e.connection() && (e.Local == in.flow.Local ||
			e.Local.addr().IsUnspecified() || in.flow.Local.addr().IsUnspecified())
		if overlaps && s.unstarted[origin{source, e.flow}] == nil {
			return unix.EADDRINUSE
		}
	}
	return err
}
