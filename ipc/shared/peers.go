package shared

import (
	"context"
	"errors"
	"time"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	methodExchange = "ssi.ipc.Shared/Exchange" // Offers each way
	// againTime is how soon a node that does not answer is told again.
	againTime = 2 * time.Second
)

// peer is one life of another node.
type peer struct {
	life   context.Context
	offers *Offers
	told   int64 // the version of this node's offers that it has
	silent bool  // nobody waits for it
}

// followMembers has a peer for each of the other nodes, until ctx ends.
func (s *Sockets) followMembers(ctx context.Context) {
	for {
		_, changed := s.host.Members()
		for _, n := range s.host.Others() {
			life := s.host.Life(n)
			s.mu.Lock()
			if old := s.peers[n]; old == nil || old.life != life {
				p := &peer{life: life}
				s.peers[n] = p
				s.wg.Go(func() { s.keepTelling(ctx, n, p) })
			}
			s.mu.Unlock()
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// keepTelling exchanges offers with a node, at first and whenever those of this one change, as long as it lives.
func (s *Sockets) keepTelling(ctx context.Context, n id.Node, p *peer) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.life, cancel)()
	defer s.update(func() {
		if s.peers[n] == p {
			delete(s.peers, n)
		}
		s.poke()
	})
	for s.await(ctx, func() bool { return s.published.GetVersion() != p.told }) {
		s.mu.Lock()
		own := s.published
		s.mu.Unlock()
		theirs := new(Offers)
		err := s.host.Call(ctx, n, methodExchange, own, theirs)
		s.update(func() {
			if p.silent = err != nil; err == nil {
				p.told = own.Version
				s.hear(p, theirs)
			}
		})
		if err != nil && ctx.Err() == nil && !errors.Is(err, iod.ErrAbsent) && !errors.Is(err, iod.ErrGone) {
			s.host.Log.Warn("a node is not told of shared sockets", "op", "sockets", "peer", n, "err", err)
		}
		if err != nil {
			_ = retry.Pause(ctx, againTime) // the loop notices
		}
	}
}

// hear takes the offers of a node, unless it has newer ones. s.mu is held.
func (s *Sockets) hear(p *peer, theirs *Offers) {
	if theirs.Version > p.offers.GetVersion() && len(theirs.Offers) <= maxOffers {
		p.offers = theirs
		s.poke()
	}
}

// exchange answers another node, when its offers have their proxies.
func (s *Sockets) exchange(ctx context.Context, theirs *Offers) (own *Offers, err error) {
	from := ics.Caller(ctx).Node
	if !s.await(ctx, func() bool {
		p := s.peers[from]
		known := p != nil && p.life.Err() == nil
		if known {
			s.hear(p, theirs)
		}
		return known
	}) || !s.afterRound(ctx) {
		return nil, context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.published, nil
}

// publish returns when the other nodes have proxies for what is here now, or after publishTime. It does not wait for
// one that was too slow the last time, until that has answered.
func (s *Sockets) publish(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, publishTime)
	defer cancel()
	if !s.afterRound(ctx) {
		return
	}
	var version int64
	var late []*peer
	if !s.await(ctx, func() bool {
		if late = nil; version == 0 {
			version = s.published.Version
		}
		for _, p := range s.peers {
			if p.told < version && !p.silent {
				late = append(late, p)
			}
		}
		return len(late) == 0
	}) {
		s.update(func() {
			for _, p := range late {
				p.silent = p.told < version
			}
		})
		s.host.Log.Warn("slow nodes refuse connections to a new socket until they have its proxy", "op", "listen",
			"nodes", len(late), "after", publishTime)
	}
}
