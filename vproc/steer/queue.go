package steer

import (
	"slices"

	"ssi/internal/rate"
)

// unknownUser is charged for the packets of a guest that no report has listed yet.
const unknownUser = ^uint32(0)

// packetQueue holds the packets of a socket that cannot receive them yet.
type packetQueue []queuedPacket

type queuedPacket struct {
	uid  uint32
	data []byte
}

// add copies a packet into the queue, or drops it if the user's share of maxQueued bytes is used up.
func (q *packetQueue) add(shares *rate.Shares, uid uint32, p packet) {
	if shares.AllowsN(uid, len(p.all), maxQueued) {
		shares.AddN(uid, len(p.all))
		*q = append(*q, queuedPacket{uid, slices.Clone(p.all)})
	}
}

// drain empties the queue and calls f for each packet. f may add packets again.
func (q *packetQueue) drain(shares *rate.Shares, f func(packet)) {
	all := *q
	*q = nil
	for _, queued := range all {
		shares.AddN(queued.uid, -len(queued.data))
		p, _ := parse(queued.data)
		f(p)
	}
}

// userOf returns the user who is charged for the packets of a guest.
func (g *guest) userOf(f flow) uint32 {
	if uid, known := g.users[f]; known {
		return uid
	}
	for _, bound := range f.bound() {
		if uid, known := g.users[bound]; known {
			return uid
		}
	}
	return unknownUser
}
