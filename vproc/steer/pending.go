package steer

import (
	"cmp"
	"fmt"
	"net/netip"

	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// A detached listener takes along the loopback connections that its job has not accepted; see socket.Backlog. Their
// data is in its description. The clients can be in other Departures and Arrivals.

// takePending is Take for the listener or a client of a backlog.
func (d *Departure) takePending(fd int, b *socket.Backlog) ([]byte, error) {
	if inode, _ := sys.Inode(fd); inode != b.Listener {
		state, err := socket.Look(fd)
		if err != nil {
			return nil, err
		}
		// It needs no route, because its listener either leaves or is refused.
		state.Connection, state.Unaccepted, state.Detached = nil, true, true
		return proto.Marshal(&File{Detached: state, Owner: uint32(d.s.c.Node)})
	}
	l, err := d.hold(fd)
	if err == nil && l.Detached {
		shadow := -1
		if l.Multipath {
			shadow = l.fd
		}
		err = b.Read(fd, l.State, shadow)
	}
	if err != nil {
		return nil, err
	}
	return d.describe(l, fd, &File{})
}

// requeue fills the queue of a listener when the last of it and its clients has been restored. That is before the
// commit, so a failure refuses the migration.
func (s *Steering) requeue(in *arriving, source id.Node) error {
	if !in.Unaccepted && len(in.Pending) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	candidates := []flow{in.flow}
	if in.Unaccepted {
		candidates = in.flow.reversed().bound()
	}
	for _, f := range candidates {
		listener := s.unstarted[origin{source, f}]
		if listener == nil || len(listener.Pending) == 0 {
			continue
		}
		if clients, complete := s.clientsOf(listener, source); complete {
			err := cmp.Or(listener.Requeue(listener.fd, clients), socket.Deafen(listener.fd))
			if listener.Pending = nil; err != nil {
				return fmt.Errorf("%s: %w", f, err)
			}
		}
	}
	return nil
}

// clientsOf returns the clients of a listener's pending connections, if all have been restored. The lock is held.
func (s *Steering) clientsOf(listener *arriving, source id.Node) (_ map[netip.AddrPort]socket.Client, complete bool) {
	clients := map[netip.AddrPort]socket.Client{}
	for _, p := range listener.Pending {
		from, to := p.Names()
		if c := s.unstarted[origin{source, flow{listener.flow.Protocol, endpointOf(from), endpointOf(to)}}]; c != nil {
			clients[from] = socket.Client{State: c.State, FD: c.fd}
		} else if !p.Closed {
			return nil, false
		}
	}
	return clients, true
}
