package steer

import (
	"time"

	"ssi/internal/retry"
)

const (
	// parkTime is how long a migrating socket may remain unclaimed.
	parkTime = 2 * time.Minute
	// lostTime replaces parkTime if the socket may have died with a node. It exceeds the time in which a hung daemon
	// is restarted.
	lostTime = 40 * time.Second
	// expiryInterval is the time between two checks for expired routes.
	expiryInterval = 5 * time.Second
)

// expireRoutes resets the routes that no node claims, until the Steering is closed.
func (s *Steering) expireRoutes() {
	for contact := time.Now(); retry.Pause(s.ctx, expiryInterval) == nil; {
		now := time.Now()
		if s.c.OutageWithin != nil && s.c.OutageWithin(2*expiryInterval) {
			contact = now
		}
		s.mu.Lock()
		s.reset(func(r *route) bool { return s.expired(r, contact, now) })
		s.mu.Unlock()
	}
}

// expired reports whether a route's socket is lost. Only the time since contact, the end of the last outage, counts.
//
// NodeDown misses the sockets that were migrating from or to the dead node, and claims that are read after it.
func (s *Steering) expired(r *route, contact, now time.Time) bool {
	if r.guest != nil { // see reportLocal
		return false
	}
	silent := min(now.Sub(r.since), now.Sub(contact))
	if death, died := s.deaths[r.node]; died && r.since.Sub(death) < lostTime {
		return silent > lostTime
	}
	return (r.node == 0 || r.node == unknownHost) && silent > parkTime
}
