package iod

import (
	"context"

	"ssi/internal/id"
)

// Session identifies the Life of a peer by a value that can be stored across restarts of the daemon. It changes when
// either node is declared dead.
type Session struct{ Own, Peer id.Incarnation }

// Session returns the current session with node n. The session of this node with itself never changes. known is false
// until the daemon has learned the membership.
func (h *Host) Session(n id.Node) (s Session, known bool) {
	if n == h.Self {
		return Session{}, true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if peer := h.plan.Peers[n]; peer.Member {
		s = Session{Own: h.plan.Life, Peer: peer.Incarnation}
	}
	return s, h.plan.Peers != nil
}

// AwaitMembership waits until the daemon has learned the membership. Until then, every other node appears to be gone.
func (h *Host) AwaitMembership(ctx context.Context) error {
	for {
		h.mu.Lock()
		known, changed := h.plan.Peers != nil, h.changed
		if h.mu.Unlock(); known {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Epoch returns the epoch of the membership on which Session is based, or 0 if none is known.
func (h *Host) Epoch() id.Epoch {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.plan.Epoch
}

// OwnSession returns a session that changes only when this node rejoins after it was declared dead.
func (h *Host) OwnSession() (s Session, known bool) {
	s.Own = h.incarnation()
	return s, s.Own != 0
}
