package steer

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"ssi/internal/id"
	"ssi/vproc/socket"
)

// With direct routing every node has the virtual addresses, so any can own a connection to one. A drained owner hands
// these connections over to their hosts. A host adds a local route as for a mirror, and package lvs finds its
// placeholder and redirects the director. The host keeps claiming the connection at the old owner until a packet has
// come directly. See docs/decisions/0117-virtual-connections-change-nodes.md.
//
// The methods of this file require Steering.mu, unless they say otherwise.

// redirectTime is how long a connection that waits for the director cannot migrate.
const redirectTime = 30 * time.Second

// redirect is the state of a connection that was handed over.
type redirect struct {
	began   time.Time
	direct  bool // a packet has come from the director
	probing bool // the socket's next acknowledgment is to become a keepalive
}

// virtualAddresses returns the addresses of the loopback interface that other machines can use.
func virtualAddresses() map[netip.Addr]bool {
	virtual := map[netip.Addr]bool{}
	if lo, err := net.InterfaceByName("lo"); err == nil {
		addrs, _ := lo.Addrs() // then it has none
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLoopback() {
				virtual[p.Addr()] = true
			}
		}
	}
	return virtual
}

// directed reports whether a connection's packets come from the director.
func (f flow) directed(virtual map[netip.Addr]bool) bool {
	return f.connection() && !f.peerOnOwner() && virtual[f.Local.addr().Unmap()]
}

// awaitsDirector reports whether a route was handed over, and may still need its old owner.
func (r *route) awaitsDirector(f flow) bool {
	return r.guest != nil && f.connection() && !f.Local.addr().IsLoopback() && !r.redirect.direct
}

// handOver asks the hosts of this node's connections to virtual addresses to become their owners. It returns the
// number of those that still depend on this node. It takes the lock.
func (s *Steering) handOver() (left int) {
	virtual := virtualAddresses()
	s.mu.Lock()
	defer s.mu.Unlock()
	byHost := map[id.Node][]flow{}
	for f, r := range s.routes {
		if r.guest == nil && f.directed(virtual) {
			byHost[r.node], left = append(byHost[r.node], f), left+1
		}
	}
	for host, flows := range byHost {
		if t := s.tunnels[host]; t != nil {
			t.sendFlows(frameHandOver, flows)
		}
	}
	return left
}

// takeOver makes this node the owner of some guests.
func (s *Steering) takeOver(g *guest, flows []flow) {
	flows = slices.DeleteFunc(flows, func(f flow) bool {
		return !g.claimed[f] || g.marks[f] != nil || s.routes[f] != nil
	})
	if len(flows) == 0 {
		return
	}
	virtual := virtualAddresses()
	for _, f := range flows {
		if !f.directed(virtual) {
			continue
		}
		if err := s.takeOverFlow(g, f); err != nil {
			s.c.Log.Warn("cannot take over a connection to a virtual address", "op", "steer", "peer", g.owner,
				"err", err)
			return // the owner asks again
		}
	}
}

func (s *Steering) takeOverFlow(g *guest, f flow) error {
	if err := s.openCapture(); err != nil {
		return err
	}
	if err := s.raw.want(f.Local.Port); err != nil {
		return err
	}
	fd, err := socket.Placeholder(f.Local.addrPort(), f.Remote.addrPort())
	if err != nil {
		return fmt.Errorf("%s: %w", f, err)
	}
	r := s.addLocal(g, f, g.userOf(f))
	r.redirect.began = time.Now()
	s.setHolder(r, os.NewFile(uintptr(fd), "placeholder"))
	g.hurry() // to probe
	return nil
}

// probe makes an idle client send a packet. The socket answers a SYN with an acknowledgment (RFC 5961, section 4),
// from which sendKeepalive takes the sequence numbers.
func (g *guest) probe(f flow, r *route) {
	r.redirect.probing = true
	g.send(signal(f, flagSyn|flagAck, 0))
}

// sendKeepalive sends a copy of an acknowledgment as a keepalive (RFC 9293, section 3.8.4), if probe has asked for it.
func (s *Steering) sendKeepalive(r *route, ack packet) {
	if !r.redirect.probing || ack.flags() != flagAck || int(ack.inner[12]>>4)*4 != len(ack.inner) {
		return
	}
	r.redirect.probing = false
	p, _ := parse(slices.Clone(ack.all)) // ack was parsed
	binary.BigEndian.PutUint32(p.inner[4:], binary.BigEndian.Uint32(p.inner[4:])-1)
	p.setChecksum()
	s.transmit(p)
}
