package steer

import (
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/vproc/socket"
)

func TestRelayShares(t *testing.T) {
	s := New(Config{})
	testkit.CheckShareSize(t, 1024, func(uid uint32) func() {
		r := emptyRelay()
		if s.admit(r, uid) != nil {
			s.end(r)
			return nil
		}
		return func() { s.end(r) }
	})
}

func numberedEndpoint(n int) endpoint {
	return endpoint{Addr: [16]byte{0xfd, byte(n >> 16), byte(n >> 8), byte(n)}, Port: 1}
}

func TestRouteShares(t *testing.T) {
	s := New(Config{})
	testkit.CheckShareSize(t, 1<<16, func(uid uint32) func() {
		f := flow{Protocol: unix.IPPROTO_UDP, Local: numberedEndpoint(len(s.routes))}
		if s.park(f, &socket.State{}, uid) != nil {
			return nil
		}
		return func() { s.removeRoute(f) }
	})
}

// Connections that a migrated listener accepts are charged to its user.
func TestAcceptedRouteShares(t *testing.T) {
	s := New(Config{})
	testkit.CheckShareSize(t, 1<<16, func(uid uint32) func() {
		f := flow{Protocol: unix.IPPROTO_TCP, Local: numberedEndpoint(int(uid))}
		s.routes[f] = &route{uid: uid}
		if f.Remote = numberedEndpoint(len(s.routes)); !s.claim(2, f, true) {
			return nil
		}
		return func() { s.removeRoute(f) }
	})
}
