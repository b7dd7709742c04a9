package port

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/rate"
	"ssi/lvs/port/portpb"
	"ssi/lvs/table"
)

const (
	offersPrefix = "/sys/lvs/offers/" // by the number of a node: portpb.Offer
	maxListeners = 4096
	// A program that opens and closes its port without end must not keep the cluster's log busy.
	offerBurst, offerEvery = 32, 100 * time.Millisecond
	// retryTime is the pause after an offer that the cluster did not take.
	retryTime = 500 * time.Millisecond
)

// task is a goroutine that runs only while it is needed.
type task struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// need starts f unless it runs, or ends it and waits for that.
func (t *task) need(ctx context.Context, needed bool, f func(context.Context)) {
	switch {
	case !needed:
		t.stop()
	case t.cancel == nil:
		ctx, t.cancel = context.WithCancel(ctx)
		t.wg.Go(func() { f(ctx) })
	}
}

func (t *task) stop() {
	if t.cancel != nil {
		t.cancel()
		t.cancel = nil
		t.wg.Wait()
	}
}

// offer keeps what the registry has of this node true, until ctx ends.
func (s *Service) offer(ctx context.Context) {
	var tcp, udp, checks task
	defer tcp.stop()
	defer udp.stop()
	defer checks.stop()
	var (
		c        = s.c.Cluster
		key      = offersPrefix + c.Self().String()
		allowed  = rate.Bucket{Burst: offerBurst, Every: offerEvery}
		mine     registered
		revision uint64
		addrs    backendAddresses
		want     []byte
	)
	for {
		_, changed := c.Revision().Get()
		view := c.Registry().Stale()
		_, now := read(view, keyRules)
		sockets, rewritten := s.c.Units.Sockets()
		if len(sockets) > 0 && !s.c.Virtual() {
			sockets = nil
		}
		registrations := now != revision || !maps.EqualFunc(sockets, mine.sockets, slices.Equal)
		if registrations && !addrs.own.IsValid() {
			if addrs.own = s.address(ctx); !addrs.own.IsValid() {
				return
			}
		}
		if readdressed := addrs.own.IsValid() && addrs.update(s.c.Addresses()); registrations || readdressed {
			all, _, err := readRules(view)
			s.trouble("rules", err)
			mine, revision = registered{all.of(c.Self()), sockets}, now
			for p, t := range map[table.Proto]*task{table.TCP: &tcp, table.UDP: &udp} {
				if readdressed {
					t.stop()
				}
				watched := addrs.all()
				t.need(ctx, mine.has(p), func(ctx context.Context) { s.watchAll(ctx, p, watched) })
			}
			checks.need(ctx, slices.ContainsFunc(mine.rules, (*portpb.Rule).GetCheck), s.check)
			want = s.describe(mine, addrs)
		}
		var again <-chan time.Time
		if addrs.needed {
			again = time.After(addressInterval)
		}
		if have, _ := read(view, key); !bytes.Equal(have, want) {
			if !allowed.Take(time.Now()) {
				again = time.After(offerEvery)
			} else if _, err := c.Registry().Txn(ctx, true, nil, write(key, want)); err != nil {
				again = time.After(retryTime)
				s.c.Log.Debug("the listeners of this node are not published yet", "op", "ports", "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-s.noted:
			want = s.describe(mine, addrs)
		case <-changed:
		case <-rewritten:
		case <-again:
		}
	}
}

// watchAll records the listeners of a protocol that are reachable at each address, until ctx ends.
func (s *Service) watchAll(ctx context.Context, p table.Proto, addrs []netip.Addr) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, addr := range addrs {
		wg.Go(func() {
			defer s.note(func() {
				if delete(s.listening[addr], p); len(s.listening[addr]) == 0 {
					delete(s.listening, addr)
				}
			})
			s.watch(ctx, p, addr, func(l listeners) {
				s.note(func() {
					if s.listening[addr] == nil {
						s.listening[addr] = map[table.Proto]listeners{}
					}
					s.listening[addr][p] = l
				})
			})
		})
	}
}

// note changes what the offer is made of.
func (s *Service) note(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	select {
	case s.noted <- struct{}{}:
	default:
	}
}

// describe is the offer, encoded; it is empty if nothing is served. It also says what is to be checked.
func (s *Service) describe(mine registered, addrs backendAddresses) []byte {
	offer := &portpb.Offer{Incarnation: uint64(s.c.Cluster.Incarnation()), Addr: addrs.own.AsSlice(),
		OtherAddr: addrs.other.AsSlice()}
	var (
		checked []netip.AddrPort
		excess  error
		ports   = map[table.Service]bool{}
		cgroups = sync.OnceValue(s.c.Units.Cgroups)
	)
	for _, addr := range addrs.all() {
		s.mu.Lock()
		listening, failing := maps.Clone(s.listening[addr]), s.failing
		s.mu.Unlock()
		terms := mine.served(listening, s.c.Cluster.Self(), cgroups)
		served := slices.SortedFunc(maps.Keys(terms), table.Service.Compare)
		if room := maxListeners / len(addrs.all()); len(served) > room {
			served = served[:room]
			excess = fmt.Errorf("programs listen on more than %d registered ports; only the lowest are served", room)
		}
		for _, service := range served {
			r, l := terms[service], listening[service.Proto][service.Port]
			at := netip.AddrPortFrom(addr, service.Port)
			check := r.check && (!l.bound.IsValid() || l.bound == addr) // a virtual address would lead to any server
			if ports[service] = true; check {
				checked = append(checked, at)
			}
			offer.Listeners = append(offer.Listeners, &portpb.Listener{Proto: uint32(service.Proto),
				Port: uint32(service.Port), Bound: l.bound.AsSlice(), Weight: r.weight, Failing: check && failing[at],
				Service: []byte(r.service), Other: addr != addrs.own, Left: l.left})
		}
	}
	s.trouble("listeners", excess)
	s.mu.Lock()
	s.checked, s.served = checked, len(ports)
	s.mu.Unlock()
	if len(ports) == 0 {
		return nil
	}
	value, _ := proto.Marshal(offer) // it has no text, which alone can be invalid
	return value
}
