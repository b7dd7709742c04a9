package steer

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// leaving is a socket of IP.
type leaving struct {
	*socket.State
	fd    int // for an MPTCP listener, its shadow
	inode uint64
	flow  flow
	guest *guest // nil: it is of this node
	taken bool

	shadowed    *os.File // the MPTCP listener; nil after a crash
	shadowInode uint64
	first       *leaving // of a sibling
	members     []uint64 // the inodes of this socket and its siblings

	exclusive map[uint64]bool // those of members that lack SO_REUSEPORT
}

// waiting returns the number of connections that a listener has not accepted.
func (l *leaving) waiting() (n int) {
	if l.shadowed == nil {
		return socket.Waiting(l.fd)
	}
	_ = sys.Control(l.shadowed, func(fd int) error { n = socket.Waiting(fd); return nil })
	return n
}

// describe completes the state of a socket that is held.
func (l *leaving) describe(fd int) error {
	switch err := l.Describe(fd); {
	case l.Sibling && !l.first.taken: // the target needs that one first
		return fmt.Errorf("%s is shared with a socket that is not migrating (SO_REUSEPORT)", l.flow)
	case err != nil:
		return err
	case l.Detached:
		return l.checkDetached()
	case l.Connecting:
		return fmt.Errorf("the socket is connecting; %w", socket.ErrBusy)
	}
	return l.checkForwardable()
}

// checkForwardable fails if an option would stop working when the socket's packets pass through its owner.
func (l *leaving) checkForwardable() error {
	switch mark := l.Option(unix.SOL_SOCKET, unix.SO_MARK); {
	case !l.Reachable():
	case l.CheckDevice(false) != nil: // it is a guest
		return l.CheckDevice(false)
	case mark != 0 && !l.UDP(), mark == fromTunnel: // a UDP placeholder applies its own mark
		return errors.New("the socket has a mark (SO_MARK), which forwarded packets would lose")
	case l.Option(unix.SOL_IPV6, unix.IPV6_MINHOPCOUNT) != 0:
		return errors.New("the socket checks hop limits (IPV6_MINHOPCOUNT), which forwarded packets would lose")
	}
	return nil
}

// hold has the packets of a socket wait. It does not take the descriptor.
func (d *Departure) hold(fd int) (*leaving, error) {
	state, err := socket.Look(fd)
	if err != nil {
		return nil, err
	}
	l := &leaving{State: state, flow: flowOf(state)}
	if l.inode, err = sys.Inode(fd); err != nil {
		return nil, err
	}
	if state.Listens {
		if i := slices.IndexFunc(d.sockets, func(o *leaving) bool { return o.inode == l.inode }); i >= 0 {
			state.Detached, state.Sibling = d.sockets[i].Detached, d.sockets[i].Sibling
			d.sockets[i].State = state
			return d.sockets[i], nil
		}
	}
	state.Detached = (state.Reachable() || state.Bound) && d.detaches(l.flow)
	if err := state.CheckDevice(d.Detach); err != nil {
		return nil, err
	}
	if state.Bound && !state.Detached { // no route would follow its listen(2) or connect(2)
		return nil, fmt.Errorf("the socket is not connected, but is bound to a port or address; %w", socket.ErrBusy)
	} else if !state.Reachable() {
		state.Detached = false // it needs no route
		return l, nil
	}
	if len(d.sockets) == 0 && d.pidfd >= 0 { // a connection that a listener passes on is of no process
		if err := d.s.c.Leaving.Put(int32(d.pid), d.pidfd, ""); err != nil {
			return nil, err
		}
	}
	if l.fd, err = dup(fd); err != nil {
		return nil, err
	}
	if err := d.s.divert(l, d.uid); err != nil {
		_ = unix.Close(l.fd)
		return nil, err
	}
	d.sockets = append(d.sockets, l)
	switch {
	case state.Multipath:
		err = l.shadow()
	case state.Listens:
		err = socket.TurnAway(fd)
	case !state.UDP():
		err = socket.Deafen(fd)
	}
	return l, err
}

// shadow is TurnAway for an MPTCP listener.
func (l *leaving) shadow() error {
	fd, err := l.Shadow()
	if err != nil {
		l.Multipath, l.inode = false, 0 // so that End leaves the listener alone, and Take fails as well
		return err
	}
	l.fd, l.shadowed = fd, os.NewFile(uintptr(l.fd), "listener")
	l.shadowInode, err = sys.Inode(fd)
	return err
}

func dup(fd int) (int, error) { return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0) }

// divert finds out whose a socket is, and gives it a route or a mark.
func (s *Steering) divert(l *leaving, uid uint32) error {
	cookie, err := usock.Namespace(l.fd)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.guest, err = s.guestWith(cookie); err != nil {
		return err
	}
	if g := l.guest; g != nil && l.flow.connection() && g.local[l.flow] != nil {
		if r := g.local[l.flow]; r.moving {
			return errors.New("the socket is being migrated")
		} else if r.awaitsDirector(l.flow) && time.Since(r.redirect.began) < redirectTime {
			return fmt.Errorf("the director is still redirecting %s; %w", l.flow, socket.ErrBusy)
		}
		l.guest, g.local[l.flow].moving = nil, true // this node is its owner
		return nil
	}
	l.Detached = l.Detached && l.guest == nil // a guest does not depend on this node
	if joined, err := s.joinSiblings(l); joined || err != nil {
		return err
	}
	if g := l.guest; g == nil {
		err = s.park(l.flow, l.State, uid)
	} else if m := g.marks[l.flow]; m != nil && m.left.IsZero() {
		err = errors.New("the socket is being migrated")
	} else {
		g.marks[l.flow] = &mark{}
	}
	if err == nil && l.mayHaveSiblings() {
		s.firsts[l.origin(s)] = l
		l.addMember(l)
	}
	return err
}

// guestWith returns the guests in the network namespace with a cookie, or nil for the node's own. The lock is held.
func (s *Steering) guestWith(cookie uint64) (*guest, error) {
	for _, g := range s.guests {
		if g.cookie == cookie {
			return g, nil
		}
	}
	if err := s.openCapture(); err != nil {
		return nil, err
	}
	if ours, err := usock.Namespace(s.raw.four); err != nil || ours != cookie {
		return nil, cmp.Or(err, errors.New("the socket belongs to another network namespace"))
	}
	return nil, nil
}

// stay lets a socket go on here. The lock is held.
func (s *Steering) stay(l *leaving) {
	defer func() { _ = unix.Close(l.fd) }()
	if l.Multipath {
		_ = unix.Shutdown(l.fd, unix.SHUT_RD) // PID 1 may still have the shadow open
	}
	l.Hear(l.fd)
	// The answer to the probe must not overtake the packets that have waited. If they overflowed the receive buffer,
	// the peer would fall back behind that answer, and Linux would ignore its window updates (tcp_may_update_window).
	defer l.Probe(l.fd)
	if l.Sibling {
		return
	}
	if g := l.guest; g != nil {
		m := g.marks[l.flow]
		delete(g.marks, l.flow)
		g.flush(m)
	} else if r := s.routes[l.flow]; r.guest != nil {
		r.moving, r.since = false, time.Now()
		s.flush(r)
	} else {
		s.removeRoute(l.flow)
		s.flush(r)
	}
}

// release gives the owner a socket back, and what that has not read. The lock is held.
func (g *guest) release(l *leaving) {
	m := g.marks[l.flow]
	if m.left = time.Now(); l.Listens {
		g.hurry() // to free the ports of its mirrors
	}
	g.tunnel.sendFlows(frameRelease, []flow{l.flow})
	if l.UDP() {
		tellAddresses(l.fd)
		for buffer := make([]byte, maxPacket); sys.Events(l.fd, unix.POLLIN)&unix.POLLIN != 0; {
			p, err := datagramsOf(l.flow)(l.fd, buffer)
			if errors.Is(err, unix.EAGAIN) {
				break
			} else if err == nil {
				p.datagrams(func(p packet) { g.tunnel.sendPacket(g.userOf(l.flow), frameReturn, p.all) })
			}
		}
	}
	_ = unix.Close(l.fd)
	g.flush(m)
}
