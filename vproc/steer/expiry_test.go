package steer

import (
	"testing"
	"time"

	"ssi/internal/id"
)

func TestRouteExpiry(t *testing.T) {
	for name, test := range map[string]struct {
		host, dead      id.Node
		outage, elapsed time.Duration
		want            bool
	}{
		"migrating":            {elapsed: time.Minute},
		"never claimed":        {elapsed: 3 * time.Minute, want: true},
		"long outage":          {outage: 10 * time.Minute, elapsed: 11 * time.Minute},
		"recovered, outage":    {host: unknownHost, outage: 10 * time.Minute, elapsed: 11 * time.Minute},
		"target may have died": {dead: 3, elapsed: time.Minute, want: true},
		"target may hang":      {dead: 3, elapsed: 30 * time.Second},
		"late claim":           {host: 3, dead: 3, elapsed: time.Minute, want: true},
		"silent host":          {host: 2, dead: 3, elapsed: time.Hour},
	} {
		s := New(Config{})
		if test.dead != 0 {
			s.NodeDown(test.dead)
		}
		r := &route{node: test.host, since: time.Now()}
		if got := s.expired(r, r.since.Add(test.outage), r.since.Add(test.elapsed)); got != test.want {
			t.Errorf("%s: expired = %v", name, got)
		}
	}
}

// A migration can commit after its source was declared dead. The target has then discarded the socket.
func TestRouteExpiryAfterOwnDeath(t *testing.T) {
	s, r := New(Config{}), &route{moving: true}
	s.addRoute(flow{}, r)
	s.DeclaredDead()
	r.moving, r.since = false, time.Now()
	if !s.expired(r, r.since, r.since.Add(time.Minute)) {
		t.Error("the route has not expired after a minute")
	}
}
