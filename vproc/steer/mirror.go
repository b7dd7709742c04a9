package steer

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sockmark"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// A guest that listens on a loopback or wildcard address is also reachable through the loopback of its host. There a
// placeholder, its mirror, reserves the port. The host is the owner of the connections that begin at a mirror. Their
// routes lead straight to the guests' namespace, where route.guest and guest.local tell them from the owner's.
//
// The methods of this file require Steering.mu.

// unlistedTime is how long a new connection may be missing from the reports.
const unlistedTime = 2 * reportTime

// mirrorsOf returns the loopback addresses at which a listener takes connections.
func mirrorsOf(f flow, v6only bool) (addresses []netip.Addr) {
	own := f.Local.addr()
	if own.IsLoopback() {
		return []netip.Addr{own}
	}
	if own.IsUnspecified() && own.Is6() {
		addresses = append(addresses, netip.IPv6Loopback())
	}
	if own.IsUnspecified() && (own.Is4() || !v6only) {
		addresses = append(addresses, netip.AddrFrom4([4]byte{127, 0, 0, 1}))
	}
	return addresses
}

// mirror makes a listener that has arrived reachable at the loopback addresses where its port is free.
func (s *Steering) mirror(in *arriving, uid uint32) {
	for _, address := range mirrorsOf(in.flow, in.Option(unix.SOL_IPV6, unix.IPV6_V6ONLY) != 0) {
		f := flow{Protocol: unix.IPPROTO_TCP, Local: endpoint{address.As16(), in.flow.Local.Port}}
		if s.routes[f] != nil || !s.routeUsers.Allows(uid, maxRoutes) {
			continue
		}
		if err := s.addMirror(in.guest, f, uid); err != nil {
			s.c.Log.Info("a migrated listener is not reachable through this node's loopback", "op", "steer",
				"address", f.Local.addrPort(), "err", err)
		}
	}
}

func (s *Steering) addMirror(g *guest, f flow, uid uint32) error {
	if err := s.openCapture(); err != nil {
		return err
	}
	fd, err := socket.Reserve(f.Local.addrPort())
	if err != nil {
		return err
	}
	holder := os.NewFile(uintptr(fd), "placeholder")
	if err := s.raw.want(f.Local.Port); err != nil {
		_ = holder.Close()
		return err
	}
	s.setHolder(s.addLocal(g, f, uid), holder)
	return nil
}

// addLocal adds the route of a mirror, or of a connection that begins at one.
func (s *Steering) addLocal(g *guest, f flow, uid uint32) *route {
	r := &route{uid: uid, since: time.Now(), guest: g}
	s.addRoute(f, r)
	return r
}

// markHolder records route.guest in a placeholder.
func (r *route) markHolder() {
	mark := sockmark.Elsewhere
	if r.guest != nil {
		mark = int(sockmark.Guest(r.guest.owner))
	}
	_ = sys.Control(r.holder, func(fd int) error { // it may have none
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, mark)
	})
}

// markedGuest is the reverse of markHolder.
func (s *Steering) markedGuest(holder int) *guest {
	mark, _ := unix.GetsockoptInt(holder, unix.SOL_SOCKET, unix.SO_MARK)
	return s.guests[sockmark.OwnerOf(uint32(mark))]
}

// deliverLocal gives a guest a packet from this node's loopback. A connection whose addresses are taken by a client on
// the owner waits until that one has ended.
func (s *Steering) deliverLocal(r *route, p packet) {
	g, f := r.guest, p.receiver()
	if g.local[f] == nil {
		_, recent := g.recent[f]
		taken := recent || g.claimed[f] || g.marks[f] != nil || s.routes[f] != nil
		if taken || !s.routeUsers.Allows(r.uid, maxRoutes) {
			return
		}
		s.addLocal(g, f, r.uid)
	}
	if r := g.local[f]; r.moving {
		if r.queue.add(&s.queued, r.uid, p); p.mayBeProbe() {
			g.inject(p)
		}
	} else {
		if r.awaitsDirector(f) {
			g.hurry() // to free the old owner
		}
		r.since, r.redirect.direct = time.Now(), true
		g.deliver(p)
	}
}

// deliverRemote gives a guest a packet from its owner, unless a local connection has its addresses.
func (g *guest) deliverRemote(p packet) {
	f := p.receiver()
	if p.protocol == unix.IPPROTO_TCP && f.Local.addr().IsLoopback() {
		if g.local[f] != nil {
			return
		} else if p.unbound() {
			g.recent[f] = time.Now()
		}
	}
	g.deliver(p)
}

// reportLocal removes the local connections from the sockets of a report, unless they wait for the director. It drops
// the routes of those that have closed and of the mirrors whose listeners have.
func (s *Steering) reportLocal(g *guest, here map[flow]bool) {
	now := time.Now()
	for f, since := range g.recent {
		if now.Sub(since) > unlistedTime {
			delete(g.recent, f)
		}
	}
	if len(g.local) == 0 {
		return
	}
	for f, r := range g.local {
		if f.connection() && here[f] {
			if r.since = now; r.awaitsDirector(f) && !r.moving {
				g.probe(f, r)
			} else {
				delete(here, f)
			}
		}
	}
	s.drop(func(f flow, r *route) bool {
		if r.guest != g || f.connection() {
			return r.guest == g && now.Sub(r.since) > unlistedTime
		}
		return !slices.ContainsFunc(f.bound(), func(listener flow) bool { return here[listener] })
	})
}

// handOverLocal makes a local connection that has left an ordinary guest of this node.
func (s *Steering) handOverLocal(f flow, r *route) {
	delete(r.guest.local, f)
	r.guest, r.moving, r.node, r.since, r.redirect = nil, false, 0, time.Now(), redirect{}
	if r.markHolder(); r.holder == nil {
		s.warnLost(s.place(f, r)) // the mirror may end first, and recoverLocal must not take it back
	}
}

// recoverLocal restores the routes of the connections that rely on a mirror, by finding their clients.
func (s *Steering) recoverLocal() error {
	mirrors := map[endpoint]*route{}
	for f, r := range s.routes {
		if r.guest != nil && !f.connection() {
			mirrors[f.Local] = r
		}
	}
	if len(mirrors) == 0 {
		return nil
	}
	all, err := ownSockets(unix.IPPROTO_TCP)
	if err != nil {
		return fmt.Errorf("find the local clients of migrated listeners: %w", err)
	}
	own := map[flow]bool{}
	for _, e := range all {
		own[e.flow] = true
	}
	for _, e := range all {
		f := e.reversed()
		if r := mirrors[f.Local]; r != nil && e.state != unix.BPF_TCP_TIME_WAIT && !own[f] && s.routes[f] == nil {
			s.addLocal(r.guest, f, r.uid)
		}
	}
	return nil
}
