package steer

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/internal/retry"
)

const (
	// reportTime is how often an owner is told which of its sockets live here.
	reportTime = time.Second
	// connectTime is how often a tunnel is asked for, and the least time between two reports.
	connectTime = 50 * time.Millisecond
	// leftTime is for how long packets may still come for a socket that has left.
	leftTime = 10 * time.Second
	// answerTime is how long an owner may leave reports unanswered before it may have missed one.
	answerTime = 3 * reportTime
	// idleTime is for how long the namespace of an owner is kept without a socket.
	idleTime = time.Minute
)

// guest is all sockets of one owner that live here. Steering.mu guards what changes.
type guest struct {
	*netns
	owner       id.Node
	urgent      chan struct{} // of capacity 1: a report is wanted
	box         *keeper.Box   // see storeGuest; may be nil
	label       *os.File      // the memory file in box
	hasReleased bool          // label lists some sockets

	local  map[flow]*route    // mirrors, and the connections that began there
	recent map[flow]time.Time // the owner's loopback connections that no report may have listed yet

	tunnel   *tunnel         // what is sent waits in it until it is connected
	marks    map[flow]*mark  // sockets that are not simply here
	queued   rate.Shares     // bytes in their queues
	users    map[flow]uint32 // the users of the sockets in the last report
	claimed  map[flow]bool   // since the last report but one: the table of the kernel may skip a socket
	arrived  []entry         // since that table was read
	listing  bool            // that table is being read
	lost     map[flow]bool   // connections that are being reset
	orphaned bool            // the owner has left the cluster
	crashed  bool            // the guest exists only to deliver frameLost
	moves    int             // that are under way
	used     time.Time
	answered time.Time // when the owner last answered a report
	down     time.Time // when it last left the cluster
}

// mark is the part that a socket has in a move.
type mark struct {
	arrives bool      // else it leaves
	left    time.Time // zero: not yet
	queue   packetQueue
}

// guestOf finds or makes the guests of an owner, for a move. The lock is held.
func (s *Steering) guestOf(owner id.Node) (*guest, error) {
	if g := s.guests[owner]; g != nil {
		g.used = time.Now()
		if g.moves, g.orphaned, g.crashed = g.moves+1, false, false; !g.connected() { // it may be back
			s.c.Connect(owner)
		}
		return g, nil
	}
	return s.newGuest(owner, nil)
}

// newGuest serves an owner's sockets in a namespace, or in a new one if that is nil. The lock is held.
func (s *Steering) newGuest(owner id.Node, namespace *os.File) (*guest, error) {
	if err := s.recordOwner(owner); err != nil {
		s.c.Log.Warn("cannot record a socket's owner; it would keep the port after a crash of rexecd",
			"op", "steer", "peer", owner, "err", err)
	}
	ctx, cancel := context.WithCancel(s.ctx)
	g := &guest{netns: &netns{calls: make(chan func()), ctx: ctx}, owner: owner, moves: 1,
		urgent: make(chan struct{}, 1), tunnel: newTunnel(), local: map[flow]*route{}, recent: map[flow]time.Time{},
		marks: map[flow]*mark{}, claimed: map[flow]bool{}, lost: map[flow]bool{}}
	s.c.Connect(owner)
	made := make(chan error, 1)
	s.wg.Go(func() { g.run(namespace, made) })
	if err := <-made; err != nil {
		cancel()
		return nil, fmt.Errorf("create a network namespace for sockets of node %d: %w", owner, err)
	}
	s.guests[owner] = g
	s.warnLost(s.storeGuest(g))
	s.wg.Go(func() { reader(readTap).each(g.tap, func(p packet) { s.takeFromSocket(g, p) }) })
	s.wg.Go(func() {
		defer cancel()
		s.keep(g)
	})
	return g, nil
}

func (g *guest) connected() bool { return g.tunnel.conn != nil }

// abandoned reports whether the owner has been away for so long that its connections are given up.
func (g *guest) abandoned(now time.Time) bool {
	return g.orphaned && now.Sub(g.down) > ownerTime && now.Sub(g.answered) > ownerTime
}

func (g *guest) hurry() { wake(g.urgent) }

// keep reports until there has been nothing to report for long.
func (s *Steering) keep(g *guest) {
	for retry.Pause(g.ctx, connectTime) == nil {
		s.mu.Lock()
		wanted := !g.connected() && (!g.orphaned || len(g.claimed) > 0 && !g.abandoned(time.Now()))
		s.mu.Unlock()
		if wanted {
			s.c.Connect(g.owner)
		}
		select {
		case <-g.urgent:
		case <-g.ctx.Done():
		case <-time.After(reportTime):
		}
		if !s.report(g) {
			return
		}
	}
}

// report tells the owner all, and reports whether there is a use for more reports.
func (s *Steering) report(g *guest) bool {
	s.mu.Lock()
	g.arrived, g.listing = nil, true
	s.mu.Unlock()
	all, err := g.sockets(unix.IPPROTO_TCP, unix.IPPROTO_UDP)
	s.mu.Lock()
	defer s.mu.Unlock()
	if g.listing = false; err != nil {
		s.c.Log.Debug("cannot list migrated sockets", "op", "steer", "peer", g.owner, "err", err)
		return true
	}
	here := map[flow]bool{}
	g.users = make(map[flow]uint32, len(all))
	for _, e := range all {
		g.users[e.flow] = e.uid
	}
	for _, e := range append(all, g.arrived...) {
		if m := g.marks[e.flow]; e.state != unix.BPF_TCP_TIME_WAIT && (m == nil || !m.arrives && m.left.IsZero()) {
			here[e.flow] = true
		}
	}
	s.reportLocal(g, here)
	var claims []flow
	for f := range g.claimed { // the port of a listener is wanted again at once
		if !here[f] && f.connection() && g.marks[f] == nil && g.local[f] == nil {
			claims = append(claims, f)
		}
	}
	for f := range here {
		claims = append(claims, f)
	}
	released := g.released(time.Now())
	s.warnLost(g.storeReleased())
	g.claimed, g.lost = here, map[flow]bool{}
	if g.connected() {
		g.tunnel.sendFlows(frameRelease, released)
		g.tunnel.send(frameBegin)
		g.tunnel.sendFlows(frameClaim, claims)
		g.tunnel.send(frameEnd)
	} else if g.orphaned {
		g.tunnel = newTunnel() // what waits is for nobody
	}
	if g.abandoned(time.Now()) {
		g.reset(claims)
	} else if g.orphaned {
		g.reset(slices.DeleteFunc(slices.Clone(claims), func(f flow) bool { return !f.peerOnOwner() }))
	}
	if len(claims)+len(g.marks)+len(g.local)+g.moves > 0 {
		g.used = time.Now()
	} else if time.Since(g.used) > idleTime {
		if g.connected() || g.orphaned {
			s.forgetOwner(g.owner)
		}
		if delete(s.guests, g.owner); g.box != nil {
			g.box.Drop()
			_ = g.label.Close()
		}
		return false
	}
	return true
}

// released returns the sockets that have left or are arriving. It forgets the former after leftTime of contact with
// the owner, which would take a socket that is neither claimed nor released for closed. The lock is held.
func (g *guest) released(now time.Time) (flows []flow) {
	silent := !g.orphaned && (!g.connected() || now.Sub(g.answered) > answerTime)
	for f, m := range g.marks {
		if m.arrives {
			flows = append(flows, f)
		}
		if m.left.IsZero() {
			continue
		}
		if flows = append(flows, f); silent {
			m.left = now
		} else if now.Sub(m.left) > leftTime {
			delete(g.marks, f)
		}
	}
	return flows
}

// reset ends connections that their owner has lost. A SYN has each tell the number that a reset needs: RFC 5961, 4.
func (g *guest) reset(flows []flow) {
	for _, f := range flows {
		if f.connection() && g.marks[f] == nil && g.local[f] == nil {
			g.lost[f] = true
			g.send(signal(f, flagSyn|flagAck, 0))
		}
	}
}

func (s *Steering) takeFromSocket(g *guest, p packet) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch f := p.sender(); {
	case p.protocol == unix.IPPROTO_TCP && g.local[f] != nil:
		s.sendKeepalive(g.local[f], p)
		s.transmit(p)
	case g.lost[f] && p.flags()&flagAck != 0:
		g.send(signal(f, flagReset, binary.BigEndian.Uint32(p.inner[8:])))
	case g.marks[f] == nil || !g.marks[f].arrives:
		g.tunnel.sendPacket(g.userOf(f), frameSent, binary.BigEndian.AppendUint16(nil, p.cut), p.all)
	}
}

// markOf is that of the socket for which a packet is, or nil.
func (g *guest) markOf(p packet) *mark {
	if len(g.marks) == 0 || !p.unbound() {
		return g.marks[p.receiver()]
	}
	for _, f := range p.receiver().bound() {
		if m := g.marks[f]; m != nil || g.claimed[f] {
			return m
		}
	}
	return nil
}

// deliver gives a packet to its socket, wherever that is. The lock is held.
func (g *guest) deliver(p packet) {
	switch m := g.markOf(p); {
	case m == nil:
		if old := g.marks[p.receiver()]; old != nil && !old.left.IsZero() { // a new connection has its names
			delete(g.marks, p.receiver())
		}
		g.inject(p)
	case !m.left.IsZero() && g.local[p.receiver()] != nil: // its listener has left, and the owner cannot help
	case !m.left.IsZero():
		g.tunnel.sendPacket(g.userOf(p.receiver()), frameReturn, p.all)
	default:
		if m.queue.add(&g.queued, g.userOf(p.receiver()), p); !m.arrives && p.mayBeProbe() {
			g.inject(p)
		}
	}
}

// flush delivers what has waited.
func (g *guest) flush(m *mark) { m.queue.drain(&g.queued, g.deliver) }

// ServeOwner serves a tunnel that Config.Connect has asked for, until it ends.
func (s *Steering) ServeOwner(owner id.Node, conn net.Conn) {
	s.mu.Lock()
	g := s.guests[owner]
	if g == nil || g.connected() {
		s.mu.Unlock()
		_ = conn.Close()
		return
	}
	t := g.tunnel
	t.conn, g.orphaned = conn, false
	s.mu.Unlock()
	t.send(framePartial)
	g.hurry()
	t.run(g.ctx, func(kind byte, data []byte) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if p, ok := parse(data); ok && kind == framePacket {
			g.deliverRemote(p)
		} else if kind == frameUnknown {
			g.reset(decodeFlows(data))
		} else if kind == frameHandOver {
			s.takeOver(g, decodeFlows(data))
		} else if kind == frameEnd {
			if g.answered = time.Now(); g.crashed {
				g.crashed, g.used = false, time.Time{} // the next report removes the guest
			}
		}
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if g.tunnel = newTunnel(); g.crashed {
		g.tunnel.send(frameLost)
	}
	g.hurry()
}
