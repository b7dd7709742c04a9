package steer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay"
	"ssi/vproc/socket"
)

// quietTime is how long a process may take to accept the connections that have begun.
const quietTime = 500 * time.Millisecond

// Departure is the files of one process that is to leave this node. End must be called. It is for one goroutine.
type Departure struct {
	Cache bool // regular files that stay are cached where it goes: see served.File

	s          *Steering
	pid, pidfd int
	uid        uint32  // is charged for relays and routes
	to         id.Node // 0 for a connection of a listener
	sockets    []*leaving

	// The new relays begin if the process leaves. Those of its substitutes go on if it stays.
	links   []*relay.Link
	relays  []*tcpRelay
	newest  uint64 // the number or ID of the last one
	canLink func() (bool, error)

	forwarders []*forwarder      // which are halted
	kept       []func(left bool) // each serves a socket that stays, and closes it

	record *keeper.Record // see Store
}

// leaving is a socket of IP.
type leaving struct {
	*socket.State
	fd    int
	inode uint64
	flow  flow
	guest *guest // nil: it is of this node
	taken bool
}

// Depart begins the Departure of a process for a node.
func (s *Steering) Depart(pid int, to id.Node) (*Departure, error) {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, fmt.Errorf("process %d: %w", pid, err)
	}
	user, err := userOf(pid)
	if err != nil {
		_ = unix.Close(pidfd)
		return nil, fmt.Errorf("process %d: %w", pid, err)
	}
	d := &Departure{s: s, pid: pid, pidfd: pidfd, uid: user.UID, to: to}
	if s.c.Links != nil {
		d.askForLinks()
	}
	return d, nil
}

// PID is that of the process that holds the files: this one.
func (d *Departure) PID() int { return os.Getpid() }

// Quiet is for a process that still runs. New connections to those of its descriptors that listen wait from now on,
// and it gets the time to accept the others. What is wrong with them Take is going to say.
func (d *Departure) Quiet(ctx context.Context, fds []int) {
	var substitutes []int
	var ports []uint16
	for _, fd := range fds {
		own, err := unix.PidfdGetfd(d.pidfd, fd, 0)
		if err != nil {
			continue
		}
		if usock.Listens(own) && d.haltForwarder(own) != nil {
			substitutes = append(substitutes, own)
			continue
		} else if usock.Listens(own) {
			_, _ = d.hold(own)
		} else if port := d.s.ownPort(own); port != 0 {
			ports = append(ports, port)
		}
		_ = unix.Close(own)
	}
	d.s.expectPorts(ports)
	defer usock.CloseAll(substitutes)
	waits := func(fd int) bool { return sys.Events(fd, unix.POLLIN)&unix.POLLIN != 0 }
	ctx, cancel := context.WithTimeout(ctx, quietTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 10*time.Millisecond) {
		tables := map[*guest][]entry{}
		if !slices.ContainsFunc(substitutes, waits) && !slices.ContainsFunc(d.sockets, func(l *leaving) bool {
			if tables[l.guest] == nil {
				tables[l.guest], _ = l.guest.space().sockets(unix.IPPROTO_TCP)
			}
			return socket.Waiting(l.fd) > 0 || slices.ContainsFunc(tables[l.guest], func(e entry) bool {
				return e.state == unix.BPF_TCP_SYN_RECV && e.Local.Port == l.flow.Local.Port
			})
		}) {
			return
		}
	}
}

// space is the network namespace of g; nil is that of this node, for both.
func (g *guest) space() *netns {
	if g == nil {
		return nil
	}
	return g.netns
}

// Take describes a copy of a descriptor of a process that stands still, for Arrival.Reopen: a socket of IP that no
// other process has, or a pipe or a socket of unix(7) whose other end stays. alone says that no other has this end,
// and packets that it is a pipe with O_DIRECT.
func (d *Departure) Take(fd int, alone, packets bool) ([]byte, error) {
	return d.take(fd, alone, packets, &File{})
}

// take completes the description.
func (d *Departure) take(own int, alone, packets bool, f *File) ([]byte, error) {
	ip := own
	if family, err := unix.GetsockoptInt(own, unix.SOL_SOCKET, unix.SO_DOMAIN); err != nil || family == unix.AF_UNIX {
		if ip, err = d.relay(own, alone, packets, f); err != nil {
			return nil, err
		} else if f.Link != nil {
			return proto.Marshal(f)
		}
		defer func() { _ = unix.Close(ip) }()
	}
	l, err := d.hold(ip)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(l.Describe(l.fd), l.unrivalled(), l.checkForwardable()); err != nil {
		return nil, err
	}
	l.taken, f.Socket, f.Owner = true, l.State, uint32(d.s.c.Node)
	if l.guest != nil {
		f.Owner = uint32(l.guest.owner)
	}
	return proto.Marshal(f)
}

// relay describes a pipe or Unix socket. Unless it sets f.Link, it returns a connection, which the caller closes.
func (d *Departure) relay(fd int, alone, packets bool, f *File) (far int, err error) {
	if f.Substitute, err = substituteFor(fd); err != nil {
		return -1, err
	}
	f.Substitute.Packets = packets
	peer, err := otherEnd(fd, f.Substitute)
	if err == nil {
		err = d.takeLink(fd, peer, alone, f)
	}
	if err != nil || f.Link != nil {
		return -1, err
	}
	return d.relayByTCP(fd, peer, alone, f.Substitute)
}

// unrivalled fails if another listener takes some of the connections of this one: SO_REUSEPORT.
func (l *leaving) unrivalled() error {
	if !l.Listens || l.Option(unix.SOL_SOCKET, unix.SO_REUSEPORT) == 0 {
		return nil
	}
	all, err := l.guest.space().sockets(unix.IPPROTO_TCP)
	if len(slices.DeleteFunc(all, func(e entry) bool { return e.flow != l.flow })) > 1 {
		return errors.New("another socket listens at the same address")
	}
	return err
}

// checkForwardable fails if an option would stop working when the socket's packets pass through its owner.
func (l *leaving) checkForwardable() error {
	switch mark := l.Option(unix.SOL_SOCKET, unix.SO_MARK); {
	case !l.Reachable():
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
			d.sockets[i].State = state
			return d.sockets[i], nil
		}
	}
	if !state.Reachable() {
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
	case state.Listens:
		err = socket.TurnAway(fd)
	case !state.UDP():
		err = socket.Deafen(fd)
	}
	return l, err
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
	for _, g := range s.guests {
		if g.cookie != cookie {
			continue
		}
		if m := g.marks[l.flow]; m != nil && m.left.IsZero() {
			return errors.New("the socket is being migrated")
		}
		l.guest, g.marks[l.flow] = g, &mark{}
		return nil
	}
	if err := s.openCapture(); err != nil {
		return err
	}
	if ours, err := usock.Namespace(s.raw.four); err != nil || ours != cookie {
		return cmp.Or(err, errors.New("the socket belongs to another network namespace"))
	}
	return s.park(l.flow, l.State, uid)
}

// End tells whether the process has left. If not, it still stands still, and all is as it was.
func (d *Departure) End(left bool) {
	s := d.s
	_ = unix.Close(d.pidfd)
	d.endLinks(left)
	var running []*tcpRelay
	for _, r := range d.relays {
		if left == (r.inode == 0) {
			r.head().committed.Store(true)
			running = append(running, r)
		} else {
			s.end(r)
		}
	}
	d.endSockets(left) // a relay must not use its connection while that is in repair mode
	for _, r := range running {
		s.start(r)
	}
	for _, f := range d.forwarders {
		if left {
			f.close()
		} else {
			s.startForwarder(f)
		}
	}
	for _, serve := range d.kept {
		if left {
			s.wg.Go(func() { serve(true) })
		} else {
			serve(false)
		}
	}
}

// endSockets is End for the sockets of IP. It drops the record.
func (d *Departure) endSockets(left bool) {
	s := d.s
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range d.sockets {
		switch r := s.routes[l.flow]; {
		case !left || !l.taken:
			s.stay(l)
		case l.guest != nil:
			l.Mute(l.fd)
			l.guest.release(l)
		default:
			l.Mute(l.fd)
			r.moving, r.since = false, time.Now()
			s.hold(l.flow, r, l.fd)
		}
	}
	if s.raw != nil {
		s.narrow()
	}
	for _, g := range s.guests {
		s.warnLost(g.storeReleased())
	}
	s.c.Leaving.Drop(int32(d.pid))
	d.record.Drop()
}

// revive lets the sockets of interrupted departures receive again. It omits those that were stored, because they may
// have been committed.
func (s *Steering) revive(stored map[int]*Departure) error {
	if err := os.MkdirAll(s.c.Leaving.Dir, 0o700); err != nil {
		return err
	}
	return s.c.Leaving.Each(func(pid int32, pidfd *os.File, _ string) {
		defer func() { _ = pidfd.Close() }()
		if stored[int(pid)] != nil {
			return
		}
		fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // it has ended
		for _, fd := range fds {
			if own, err := unix.PidfdGetfd(int(pidfd.Fd()), fd, 0); err == nil {
				socket.Revive(own)
				_ = unix.Close(own)
			}
		}
		s.c.Leaving.Drop(pid)
	})
}

// stay lets a socket go on here. The lock is held.
func (s *Steering) stay(l *leaving) {
	l.Hear(l.fd)
	l.Probe(l.fd)
	if g := l.guest; g != nil {
		m := g.marks[l.flow]
		delete(g.marks, l.flow)
		g.flush(m)
	} else {
		r := s.routes[l.flow]
		s.removeRoute(l.flow)
		s.flush(r)
	}
	_ = unix.Close(l.fd)
}

// release gives the owner a socket back, and what that has not read. The lock is held.
func (g *guest) release(l *leaving) {
	m := g.marks[l.flow]
	m.left = time.Now()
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
