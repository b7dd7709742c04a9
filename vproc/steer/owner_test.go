package steer

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// After a hang, an owner can read the backlog of a node's old tunnel after the first report on its new one.
func TestOldReportKeepsNewClaim(t *testing.T) {
	s, f := New(Config{}), flow{Protocol: unix.IPPROTO_UDP, Local: numberedEndpoint(1)}
	s.raw = &capture{}
	s.addRoute(f, &route{})
	serve := func(reports ...[]flow) {
		frames := newTunnel()
		for _, claims := range reports {
			frames.send(frameBegin)
			frames.sendFlows(frameClaim, claims)
			frames.send(frameEnd)
		}
		host, owner := net.Pipe()
		sent := make(chan error)
		go func() {
			_, err := host.Write(frames.queue)
			_ = host.Close()
			sent <- err
		}()
		s.ServeGuests(2, owner)
		testkit.Must(t, <-sent)
	}
	serve([]flow{f})
	if serve(nil); s.routes[f] == nil {
		t.Fatal("a report from another tunnel has dropped a new claim")
	}
	if serve([]flow{f}, nil); s.routes[f] != nil {
		t.Error("a later report from the same tunnel has not dropped the claim")
	}
}
