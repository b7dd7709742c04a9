package steer

import (
	"testing"

	"golang.org/x/sys/unix"
)

// A user who floods a queue leaves room for the packets of another.
func TestUsersSharePacketQueues(t *testing.T) {
	flooded := flow{unix.IPPROTO_TCP, at("10.0.0.1:1"), at("10.0.0.9:9")}
	other := flow{unix.IPPROTO_TCP, at("10.0.0.1:2"), at("10.0.0.9:9")}
	packetFor := func(f flow) packet {
		return wrap(f.Protocol, f.Remote.addr(), f.Local.addr(), append(signal(f, flagAck, 0).inner, make([]byte, 8192)...))
	}
	s := New(Config{})
	s.routes[flooded], s.routes[other] = &route{uid: 1001}, &route{uid: 1002}
	g := &guest{tunnel: newTunnel(), users: map[flow]uint32{flooded: 1001, other: 1002},
		marks: map[flow]*mark{flooded: {}, other: {}}}
	check := func(name string, send func(flow), length func() int) {
		for range maxQueued / 4096 {
			send(flooded)
		}
		before := length()
		if send(other); length() == before {
			t.Errorf("%s: the second user's packet was dropped", name)
		}
	}
	forward := func(f flow) { s.forward(packetFor(f)) }
	check("route", forward, func() int { return len(s.routes[other].queue) })
	s.tunnels[0] = newTunnel()
	check("tunnel to the host", forward, func() int { return len(s.tunnels[0].queue) })
	check("migrating guest", func(f flow) { g.deliver(packetFor(f)) }, func() int { return len(g.marks[other].queue) })
	check("tunnel to the owner", func(f flow) { s.takeFromSocket(g, packetFor(flow{f.Protocol, f.Remote, f.Local})) },
		func() int { return len(g.tunnel.queue) })
}
