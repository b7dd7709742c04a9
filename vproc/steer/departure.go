package steer

import (
	"fmt"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/ipc/relay"
	"ssi/vproc/socket"
)

// Departure is the files of one process that is to leave this node. End must be called. It is for one goroutine.
type Departure struct {
	Cache bool // regular files that stay are cached where it goes: see served.File
	// Detach says that the process must not depend on this node afterwards, except for sockets that use the node's own
	// addresses. It is set before any method is called, and for all members of a group or none.
	Detach bool
	// Addresses will follow the process to its target. Its sockets on them, and on all addresses, are detached even
	// without Detach. The caller keeps this node from resetting their peers.
	Addresses []netip.Addr
	// HoldPorts makes clients wait at the ports of the detached listeners, until Steering.ReleasePorts.
	HoldPorts bool

	s          *Steering
	pid, pidfd int
	uid        uint32  // is charged for relays and routes
	to         id.Node // 0 for a connection of a listener
	began      time.Time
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
	d := &Departure{s: s, pid: pid, pidfd: pidfd, uid: user.UID, to: to, began: time.Now()}
	if s.c.Links != nil {
		d.askForLinks()
	}
	return d, nil
}

// PID is that of the process that holds the files: this one.
func (d *Departure) PID() int { return os.Getpid() }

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
	return d.describe(l, ip, f)
}

// describe completes the description of a socket that is held.
func (d *Departure) describe(l *leaving, fd int, f *File) ([]byte, error) {
	if err := l.describe(fd); err != nil {
		return nil, err
	} else if len(l.Unread) > 0 && !d.Detach { // the target may be of a release that would lose it
		return nil, socket.ErrUnread
	}
	if l.taken, f.Owner = true, uint32(l.origin(d.s).owner); l.Detached || len(l.Unread) > 0 {
		f.Detached = l.Concluded()
	} else {
		f.Socket = l.State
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
	} else if d.Detach {
		return -1, errNeedsSource
	}
	return d.relayByTCP(fd, peer, alone, f.Substitute)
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
		case l.Sibling:
			_ = unix.Close(l.fd)
		case l.Detached:
			l.Mute(l.fd)
			if s.forget(l.flow); l.Listens {
				d.holdPort(l.flow)
			}
			_ = unix.Close(l.fd)
		case l.guest != nil:
			l.Mute(l.fd)
			l.guest.release(l)
		case r.guest != nil:
			l.Mute(l.fd)
			s.handOverLocal(l.flow, r)
			_ = unix.Close(l.fd)
		default:
			l.Mute(l.fd)
			r.moving, r.since = false, time.Now()
			s.hold(l.flow, r, l.fd)
		}
		if _ = l.shadowed.Close(); l.members != nil {
			delete(s.firsts, l.origin(s))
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
