package steer

import (
	"testing"

	"golang.org/x/sys/unix"
)

// A user who floods a queue leaves room for the packets of another user and of root.
func TestUsersSharePacketQueues(t *testing.T) {
	flooded := flow{unix.IPPROTO_TCP, at("10.0.0.1:1"), at("10.0.0.9:9")}
	other := flow{unix.IPPROTO_TCP, at("10.0.0.1:2"), at("10.0.0.9:9")}
	ofRoot := flow{unix.IPPROTO_TCP, at("10.0.0.1:3"), at("10.0.0.9:9")}
	packetFor := func(f flow) packet {
		return wrap(f.Protocol, f.Remote.addr(), f.Local.addr(), append(signal(f, flagAck, 0).inner, make([]byte, 8192)...))
	}
	s := New(Config{})
	s.routes[flooded], s.routes[other], s.routes[ofRoot] = &route{uid: 1001}, &route{uid: 1002}, &route{uid: 0}
	g := &guest{tunnel: newTunnel(), users: map[flow]uint32{flooded: 1001, other: 1002, ofRoot: 0},
		marks: map[flow]*mark{flooded: {}, other: {}, ofRoot: {}}}
	check := func(name string, send func(flow), length func(flow) int) {
		for range maxQueued / 4096 {
			send(flooded)
		}
		for _, f := range []flow{flooded, other, ofRoot} {
			before := length(f)
			send(f)
			if dropped := length(f) == before; dropped != (f == flooded) {
				t.Errorf("%s: the packet of user %d was dropped: %v", name, g.users[f], dropped)
			}
		}
	}
	forward := func(f flow) { s.forward(packetFor(f)) }
	check("route", forward, func(f flow) int { return len(s.routes[f].queue) })
	s.tunnels[0] = newTunnel()
	check("tunnel to the host", forward, func(flow) int { return len(s.tunnels[0].queue) })
	check("migrating guest", func(f flow) { g.deliver(packetFor(f)) }, func(f flow) int { return len(g.marks[f].queue) })
	check("tunnel to the owner", func(f flow) { s.takeFromSocket(g, packetFor(flow{f.Protocol, f.Remote, f.Local})) },
		func(flow) int { return len(g.tunnel.queue) })
}
