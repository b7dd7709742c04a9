package shared

import (
	"context"
	"errors"
	"time"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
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
	absent bool  // it has no iod, or this node is without a cluster; bind(2) does not wait for it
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
		absent := errors.Is(err, iod.ErrAbsent) || err != nil && s.host.CutOff()
		s.update(func() {
			if p.absent = absent; err == nil {
				p.told = own.Version
				s.hear(p, theirs)
			}
		})
		if err != nil && ctx.Err() == nil && !errors.Is(err, iod.ErrAbsent) && !errors.Is(err, iod.ErrGone) {
			s.host.Log.Warn("cannot announce shared sockets to a node", "op", "sockets", "peer", n, "err", err)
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

// publish waits until all other members have proxies for the sockets of this node. It fails after publishTime.
func (s *Sockets) publish(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, publishTime)
	defer cancel()
	var version int64
	var late id.Node
	if s.afterRound(ctx) && s.await(ctx, func() bool {
		if version == 0 {
			version = s.published.Version
		}
		for n, p := range s.peers {
			if p.told < version && !p.absent {
				late = n
				return false
			}
		}
		return true
	}) {
		return nil
	}
	return errno.New(errno.Timeout, "publish a socket", late, "%w", context.Cause(ctx))
}
