package steer

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// PID 1 keeps the guests' namespaces and the owner's placeholders, so a crash of the daemon only loses packets. The
// rest of the state is in these sockets, or returns with the next claims.

// SurvivesCrash reports whether the file that Departure.Take has described survives a crash of its host's daemon.
func SurvivesCrash(description []byte) bool {
	var f File
	return proto.Unmarshal(description, &f) == nil && f.Substitute == nil
}

// Recover takes over the sockets of an earlier Steering, and keeps later ones for the next. It is called once, before
// ReportLostGuests.
func (s *Steering) Recover(keep *keeper.Client) error {
	namespaces, err := keeper.NewShelf()
	if err != nil {
		return err
	}
	placeholders, err := keeper.NewShelf()
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.namespaces, s.placeholders = namespaces, keeper.NewFileSet(placeholders)
	return errors.Join(
		keep.Replace("socket-namespaces", namespaces, func(set []*os.File) { s.warnLost(s.recoverGuest(set)) }),
		keep.Replace("placeholder-sockets", placeholders, func(set []*os.File) {
			for _, holder := range set {
				if err := s.recoverRoute(holder); err != nil {
					s.warnLost(errors.Join(err, holder.Close()))
				}
			}
		}),
		s.awaitHosts())
}

func (s *Steering) warnLost(err error) {
	if err != nil {
		s.c.Log.Warn("cannot keep migrated sockets across a crash of rexecd", "op", "steer", "err", err)
	}
}

// storeGuest keeps a guest's namespace, with a memory file that names its owner. The lock is held.
func (s *Steering) storeGuest(g *guest) error {
	if s.namespaces == nil {
		return nil
	}
	owner, err := sys.MemoryFile("ssi-owner", 0, []byte(g.owner.String()))
	if err != nil {
		return err
	}
	defer func() { _ = owner.Close() }()
	return g.do(func() error {
		namespace, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			return err
		}
		g.box, err = s.namespaces.Put(owner, namespace)
		return errors.Join(err, namespace.Close())
	})
}

// recoverGuest serves the namespace that storeGuest has kept, and closes the files. The lock is held.
func (s *Steering) recoverGuest(set []*os.File) error {
	defer func() {
		for _, f := range set {
			_ = f.Close()
		}
	}()
	var owner id.Node
	if _, err := fmt.Fscanf(io.NewSectionReader(set[0], 0, 16), "%d", &owner); err != nil || len(set) != 2 {
		return errors.New("a stored namespace has an unsupported format")
	}
	g, err := s.newGuest(owner, set[1])
	if err == nil {
		g.moves, g.used = 0, time.Now()
	}
	return err
}

// setHolder replaces and closes a route's placeholder. holder may be nil. The lock is held.
func (s *Steering) setHolder(r *route, holder *os.File) {
	s.warnLost(s.placeholders.Remove(r.holder))
	_ = r.holder.Close() // if it has one
	if r.holder = holder; holder != nil && !r.relayed {
		s.warnLost(s.placeholders.Add(holder))
	}
}

// recoverRoute adds the route of a stored placeholder. Its packets wait until a node claims it. The lock is held.
func (s *Steering) recoverRoute(holder *os.File) error {
	var f flow
	r := &route{node: unknownHost, since: time.Now()}
	err := sys.Control(holder, func(fd int) error {
		protocol, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
		v6only, _ := unix.GetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_V6ONLY)
		local, err := unix.Getsockname(fd)
		f, r.v6only = flow{Protocol: uint8(protocol), Local: endpointOf(socket.AddrOf(local))}, v6only == 1
		if repair, _ := unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR); repair == 1 && err == nil {
			var peer unix.Sockaddr
			peer, err = unix.Getpeername(fd) // fails if the connection was returning to this node
			f.Remote = endpointOf(socket.AddrOf(peer))
		}
		return err
	})
	if err == nil {
		err = s.openCapture()
	}
	if err == nil && !f.udp() {
		err = s.raw.want(f.Local.Port)
	}
	if err != nil {
		return fmt.Errorf("port %d: %w", f.Local.Port, err)
	}
	s.addRoute(f, r) // charged to root
	if s.setHolder(r, holder); f.udp() {
		s.wg.Go(func() { datagramsOf(f).each(holder, s.takeDatagram) })
	}
	return nil
}
