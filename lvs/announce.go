package lvs

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/member"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sockdiag"
	"ssi/internal/sockmark"
	"ssi/lvs/ipvs"
	"ssi/lvs/table"
)

// With direct routing, each backend tells the director candidates which connections it has. A candidate that has just
// booted knows none, and the director does not know of those that a drained node has handed over (package steer).

const (
	// After a change of the members or the director, all connections are announced at once, and again after pauses
	// that double from firstRepeat to lastRepeat.
	firstRepeat, lastRepeat = 100 * time.Millisecond, 4 * time.Second
	// handedOverRepeat is how often the connections that were handed over are announced while a node is drained.
	handedOverRepeat = 500 * time.Millisecond
)

// anyDrained reports whether connections may be changing their nodes.
func anyDrained(members *member.View) bool {
	return slices.ContainsFunc(members.Nodes, func(n member.Node) bool { return n.State == member.Shutdown })
}

// announce announces this node's connections whenever that is needed, until ctx ends.
func (d *Director) announce(ctx context.Context) {
	var (
		epoch    id.Epoch
		revision uint64
		direct   bool          // of the last claim that had a director
		repeat   time.Duration // 0: no announcement of all connections is due
		failed   error
	)
	for {
		members, changed := d.Cluster.Members().Get()
		c := claimOf(d.Cluster.Registry().Stale())
		if c.Node != 0 {
			direct = c.Direct
		}
		if members.Epoch != epoch || c.revision != revision {
			epoch, revision, repeat = members.Epoch, c.revision, firstRepeat
		}
		var again <-chan time.Time
		if direct && (repeat != 0 || anyDrained(members)) {
			err := d.announceOnce(ctx, members, repeat != 0)
			if err != nil && failed == nil && ctx.Err() == nil {
				d.Log.Warn("connections may break when the director changes", "op", "cvip", "err", err)
			}
			if failed, again = err, time.After(handedOverRepeat); repeat != 0 {
				again = time.After(repeat)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-d.claimChanged:
		case <-again:
			if repeat == lastRepeat {
				repeat = 0
			} else if repeat != 0 {
				repeat = retry.Next(repeat, lastRepeat)
			}
		}
	}
}

// announceOnce announces all connections, or only those that were handed over.
func (d *Director) announceOnce(ctx context.Context, members *member.View, all bool) error {
	const states = 1<<unix.BPF_TCP_ESTABLISHED | 1<<unix.BPF_TCP_SYN_RECV | 1<<unix.BPF_TCP_CLOSE_WAIT
	s, _ := settingsOf(d.Cluster.Registry().Stale(), members, 0) // decide reports the error
	self := members.Get(d.Cluster.Self())
	if s.from == 0 || d.left() <= 0 {
		return nil
	}
	servers, _ := d.Table()
	var found []ipvs.Connection
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		if err := sockdiag.ListInet(family, unix.IPPROTO_TCP, states, func(socket sockdiag.Inet) {
			if !slices.Contains(s.vips, socket.Local.Addr()) || !needsAnnouncement(socket, self.State, all) {
				return
			}
			if server := serverAddress(servers, self, socket.Local); server.IsValid() {
				found = append(found, ipvs.Connection{Client: socket.Remote, Virtual: socket.Local, Server: server})
			}
		}); err != nil {
			return fmt.Errorf("list the connections to the virtual addresses: %w", err)
		}
	}
	if len(found) == 0 {
		return nil
	}
	links, err := net.Interfaces()
	if err != nil {
		return fmt.Errorf("list the interfaces: %w", err)
	}
	return s.syncChannel(links, self.Info, members.Nodes).Announce(ctx, found)
}

// needsAnnouncement reports whether the director should send the packets of a socket on a virtual address here. A
// node that is not UP may have handed over the connections that it forwards.
func needsAnnouncement(s sockdiag.Inet, state member.State, all bool) bool {
	handedOver := s.Mark == sockmark.Elsewhere && state != member.Up
	return s.Remote.Addr() != s.Local.Addr() && !handedOver && (all || sockmark.OwnerOf(s.Mark) != 0)
}

// serverAddress returns the address at which the director reaches this node for a port of a virtual address, if any.
func serverAddress(t table.Table, self member.Node, virtual netip.AddrPort) netip.Addr {
	for _, s := range t[table.Service{Proto: table.TCP, Port: virtual.Port()}] {
		if s.Node == self.Node && s.Addr.Is4() == virtual.Addr().Is4() {
			return s.Addr
		}
	}
	if own, _ := netip.ParseAddrPort(self.Info.Addr); own.Addr().Is4() == virtual.Addr().Is4() { // it has no listener
		return own.Addr()
	}
	return netip.Addr{}
}
