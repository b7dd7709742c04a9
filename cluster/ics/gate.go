package ics

import (
	"fmt"
	"math"
	"net/netip"
)

// enter takes a place for a handshake; leave gives it back, once. Peers' addresses and strangers have separate
// places.
func (t *Transport) enter(addr netip.Addr) (leave func(), err error) {
	places, all, each := &t.strangers, t.limits.Strangers, t.limits.StrangersPerAddr
	if t.isPeerAddr(addr) {
		places, all, each = &t.shaking, math.MaxInt, t.limits.HandshakesPerPeer
	}
	if !places.Take(addr, all, each) {
		return nil, fmt.Errorf("too many unfinished handshakes: %d from this address or from unknown addresses",
			places.Taken())
	}
	return func() { places.Give(addr) }, nil
}
