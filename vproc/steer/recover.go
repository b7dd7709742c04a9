package steer

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/internal/wire"
	"ssi/vproc/socket"
)

// PID 1 keeps the guests' namespaces and the owner's placeholders, so a crash of the daemon only loses packets. The
// rest of the state is in these sockets, or returns with the next claims.

// recovery is what Recover has found.
type recovery struct {
	Interrupted
	links       recoveredLinks
	relays      recoveredRelays
	leaving     map[uint64]*Departure        // by the numbers or IDs of their relays
	arriving    map[uint64]*Arrival          // likewise
	connections map[uint64]func(commit bool) // the End methods by Transit.Connection
}

// Recover takes over the sockets and relays of an earlier Steering, and keeps later ones for the next. It is called
// once, before ReportLostGuests.
func (s *Steering) Recover(keep *keeper.Client) (Interrupted, error) {
	found := &recovery{Interrupted{map[int]*Departure{}, map[string]*Arrival{}}, nil, recoveredRelays{},
		map[uint64]*Departure{}, map[uint64]*Arrival{}, map[uint64]func(bool){}}
	var err error
	if s.c.Links != nil {
		found.links, err = s.c.Links.Recover()
	}
	err = errors.Join(err, s.recoverTables(keep, found))
	ends, failed := s.recoverEnds(keep, found)
	for inode, end := range found.connections {
		end(slices.ContainsFunc(ends, func(e *recoveredEnd) bool { return e.stored.Connection == inode }))
	}
	for _, l := range found.links {
		l.Resume()
	}
	s.restart(found.relays)
	for _, e := range ends {
		s.warnLost(s.resumeEnd(e))
	}
	return found.Interrupted, errors.Join(err, failed)
}

// recoverTables takes over the sockets, relays and migrations, and starts no relay.
func (s *Steering) recoverTables(keep *keeper.Client, found *recovery) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs [5]error
	errs[0] = errors.Join(s.recoverSockets(keep), s.recoverLocal(), s.recoverRelays(keep, found.relays))
	s.guards, errs[1] = keep.Records("guard-sockets", s.recoverGuard)
	s.transits, errs[2] = keep.Records("migrating-sockets", func(r *keeper.Record, data []byte, files []*os.File) {
		s.warnLost(s.recoverTransit(found, r, data, files))
	})
	s.replaceRestored()
	s.warnSaved(s.loadRoutes())
	errs[3], errs[4] = s.revive(found.Departures), s.awaitHosts()
	return errors.Join(errs[:]...)
}

// recoverSockets takes over the namespaces and placeholders. The lock is held.
func (s *Steering) recoverSockets(keep *keeper.Client) error {
	namespaces, err := keeper.NewShelf()
	if err != nil {
		return err
	}
	placeholders, err := keeper.NewShelf()
	if err != nil {
		return err
	}
	s.namespaces, s.placeholders = namespaces, keeper.NewFileSet(placeholders)
	return errors.Join(
		keep.Replace("socket-namespaces", namespaces, func(set []*os.File) { s.warnLost(s.recoverGuest(set)) }),
		keep.Replace("placeholder-sockets", placeholders, func(set []*os.File) {
			for _, holder := range set {
				s.recoverHolder(holder)
			}
		}))
}

// recoverHolder takes a placeholder that has no route yet. The lock is held.
func (s *Steering) recoverHolder(holder *os.File) {
	if err := s.recoverRoute(holder); err != nil {
		s.warnLost(errors.Join(err, holder.Close()))
	}
}

// recoverGuard completes an interrupted call of replace. The lock is held.
func (s *Steering) recoverGuard(r *keeper.Record, data []byte, guard []*os.File) {
	defer keeper.CloseAll(guard)
	defer r.Drop()
	var f flow
	if !wire.Decode(data, &f) || s.routes[f] != nil {
		return
	}
	// This fails if the socket of a stored departure is still connected.
	if fd, err := socket.Placeholder(f.Local.addrPort(), f.Remote.addrPort()); err == nil {
		s.recoverHolder(os.NewFile(uintptr(fd), "placeholder"))
	}
}

// replaceRestored gives placeholders to the connections that were returning to this node when their migration failed.
// The lock is held.
func (s *Steering) replaceRestored() {
	for f, r := range s.routes {
		if r.moving || !f.connection() {
			continue
		}
		if fd, err := dupFile(r.holder); err == nil && socket.IsRestored(fd) {
			s.hold(f, r, fd)
		} else {
			_ = unix.Close(fd)
		}
	}
}

func (s *Steering) warnLost(err error) {
	if err != nil {
		s.c.Log.Warn("cannot keep migrated sockets across a crash of rexecd", "op", "steer", "err", err)
	}
}

// A guest's label is a memory file. It has the owner's number as text and, from releasedAt, the sockets that have
// left.
const releasedAt = 16

// storeGuest keeps a guest's label and namespace. The lock is held.
func (s *Steering) storeGuest(g *guest) error {
	if s.namespaces == nil {
		return nil
	}
	label, err := sys.MemoryFile("ssi-owner", 0, []byte(g.owner.String()))
	if err != nil {
		return err
	}
	err = g.do(func() error {
		namespace, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			return err
		}
		g.box, err = s.namespaces.Put(label, namespace)
		return errors.Join(err, namespace.Close())
	})
	if g.box == nil {
		return errors.Join(err, label.Close())
	}
	g.label = label
	return err
}

// storeReleased updates the label, so that the next daemon does not report sockets that have left as closed. The lock
// is held.
func (g *guest) storeReleased() error {
	var flows []flow
	for f, m := range g.marks {
		if !m.left.IsZero() {
			flows = append(flows, f)
		}
	}
	if g.label == nil || len(flows) == 0 && !g.hasReleased {
		return nil
	}
	g.hasReleased = len(flows) > 0
	n, err := g.label.WriteAt(wire.Append(nil, flows), releasedAt)
	return errors.Join(err, g.label.Truncate(int64(releasedAt+n)))
}

// recoverGuest serves the namespace that storeGuest has kept, and closes the files. The lock is held.
func (s *Steering) recoverGuest(set []*os.File) error {
	defer keeper.CloseAll(set)
	var owner id.Node
	if _, err := fmt.Fscanf(io.NewSectionReader(set[0], 0, releasedAt), "%d", &owner); err != nil || len(set) != 2 {
		return errors.New("a stored namespace has an unsupported format")
	}
	g, err := s.newGuest(owner, set[1])
	if err != nil {
		return err
	}
	g.moves, g.used = 0, time.Now()
	released, err := io.ReadAll(io.NewSectionReader(set[0], releasedAt, math.MaxInt32))
	for _, f := range decodeFlows(released) {
		g.marks[f] = &mark{left: time.Now()}
	}
	return errors.Join(err, g.storeReleased())
}

// setHolder replaces and closes a route's placeholder. holder may be nil. The lock is held.
func (s *Steering) setHolder(r *route, holder *os.File) {
	s.warnLost(s.placeholders.Remove(r.holder))
	_ = r.holder.Close() // if it has one
	if r.holder = holder; holder != nil {
		if r.guest != nil {
			r.markHolder()
		}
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
		if r.guest = s.markedGuest(fd); r.guest != nil {
			r.node = 0
		}
		if !f.udp() && !usock.Listens(fd) && err == nil {
			var peer unix.Sockaddr
			peer, err = unix.Getpeername(fd)
			f.Remote = endpointOf(socket.AddrOf(peer))
		}
		return err
	})
	if err == nil && s.routes[f] != nil { // replaceShadow was interrupted, and either listener will do
		return holder.Close()
	}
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
