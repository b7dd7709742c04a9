package shared

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
)

// rivalTime is how long two nodes must serve a name at once until it counts as each node's own. A server that starts
// anew elsewhere seems to be on both for a moment.
const rivalTime = 3 * time.Second

// far is an offer of another node.
type far struct {
	*Offer
	node id.Node
}

// farOffers is those of all other nodes by their names, in the order of the nodes. s.mu is held.
func (s *Sockets) farOffers() map[string][]far {
	all := map[string][]far{}
	for _, n := range slices.Sorted(maps.Keys(s.peers)) {
		if p := s.peers[n]; p.life.Err() == nil {
			for _, o := range p.offers.GetOffers() {
				if len(o.Name) > 0 {
					all[string(o.Name)] = append(all[string(o.Name)], far{o, n})
				}
			}
		}
	}
	return all
}

// markRivals notes which of this node's offers are not the only ones. That lasts as long as the offer: while the
// server of another node starts anew, its clients must not get this one instead.
func (s *Sockets) markRivals(own map[string]*Offer, others map[string][]far) {
	maps.DeleteFunc(s.rivals, func(name string, _ time.Time) bool { return own[name] == nil || others[name] == nil })
	s.kept.Several = slices.DeleteFunc(s.kept.Several, func(name []byte) bool { return own[string(name)] == nil })
	for _, name := range s.kept.Several {
		own[string(name)].Several = true
	}
	for name, o := range own {
		if others[name] == nil || o.Several {
			continue
		} else if s.rivals[name].IsZero() {
			s.rivals[name] = time.Now()
		}
		if o.Several = time.Since(s.rivals[name]) > rivalTime; o.Several {
			s.kept.Several = append(s.kept.Several, o.Name)
		}
	}
}

// choose is the offer that a name is to have a proxy of, if any. Between rivals it keeps to the node that it has.
func choose(offers []far, has id.Node) (_ far, ok bool) {
	i := slices.IndexFunc(offers, func(f far) bool { return f.node == has || len(offers) == 1 })
	if i < 0 || slices.ContainsFunc(offers, func(f far) bool { return f.Several }) {
		return far{}, false
	}
	return offers[i], true
}

// place gives each name the proxy that it is to have, and returns why some have none. heard is the nodes whose
// offers are in others.
func (s *Sockets) place(ctx context.Context, t tops, v survey, others map[string][]far,
	heard map[id.Node]bool) map[string]error {
	s.placing.Lock()
	defer s.placing.Unlock()
	troubles := map[string]error{}
	for name, p := range s.proxies {
		if s.unconfirmed(p, heard) {
			continue
		}
		want, ok := choose(others[name], p.node)
		if displaced := !p.stands(t); displaced || !ok || want.node != p.node || !proto.Equal(want.Offer, p.Offer) {
			if s.remove(name); displaced && isPath(name) { // a server that is not behind the gate is about to bind
				s.displaced[name] = time.Now()
			}
		}
	}
	maps.DeleteFunc(s.displaced, func(_ string, at time.Time) bool { return time.Since(at) > staleTime })
	for name, offers := range others {
		want, ok := choose(offers, 0)
		if !ok || s.proxies[name] != nil || v.taken[subject(name)] || s.binding[name] > 0 ||
			!s.displaced[name].IsZero() {
			continue
		}
		p, err := s.newProxy(ctx, t, want)
		if errors.Is(err, unix.EADDRINUSE) {
			err = errTaken
		}
		if err != nil {
			troubles[name] = err
		} else {
			s.proxies[name] = p
		}
	}
	return troubles
}

// remove frees the name of a proxy, if there is one. Its connections go on. s.placing is held.
func (s *Sockets) remove(name string) {
	if p := s.proxies[name]; p != nil {
		p.close()
		delete(s.proxies, name)
	}
}
