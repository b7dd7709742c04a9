package port

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/cluster"
	"ssi/internal/rate"
	"ssi/internal/retry"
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
		own      netip.Addr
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
		if now != revision || !maps.EqualFunc(sockets, mine.sockets, slices.Equal) {
			if !own.IsValid() {
				if own = s.address(ctx); !own.IsValid() {
					return
				}
			}
			all, _, err := readRules(view)
			s.trouble("rules", err)
			mine, revision = registered{all.of(c.Self()), sockets}, now
			for p, t := range map[table.Proto]*task{table.TCP: &tcp, table.UDP: &udp} {
				t.need(ctx, mine.has(p), func(ctx context.Context) {
					defer s.note(func() { delete(s.listening, p) })
					s.watch(ctx, p, own, func(l listeners) { s.note(func() { s.listening[p] = l }) })
				})
			}
			checks.need(ctx, slices.ContainsFunc(mine.rules, (*portpb.Rule).GetCheck), s.check)
			want = s.describe(mine, own)
		}
		var again <-chan time.Time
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
			want = s.describe(mine, own)
		case <-changed:
		case <-rewritten:
		case <-again:
		}
	}
}

// address is that of this node; none if ctx has ended. The membership may have a name in its place.
func (s *Service) address(ctx context.Context) netip.Addr {
	c := s.c.Cluster
	if _, err := c.Serving().Wait(ctx, func(s cluster.Serving) bool { return s.OK }); err != nil { // it is a member
		return netip.Addr{}
	}
	for range retry.Until(ctx, retryTime, time.Minute) {
		host, _, _ := net.SplitHostPort(c.Members().Load().Get(c.Self()).Info.Addr) // else nothing is found
		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err == nil {
			s.trouble("address", nil)
			return slices.MinFunc(addrs, func(a, b netip.Addr) int { return a.Unmap().Compare(b.Unmap()) }).Unmap()
		}
		s.trouble("address", fmt.Errorf("cannot serve ports without this node's address: %w", err))
	}
	return netip.Addr{}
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
func (s *Service) describe(mine registered, own netip.Addr) []byte {
	s.mu.Lock()
	listening, failing := maps.Clone(s.listening), s.failing
	s.mu.Unlock()
	terms := mine.served(listening, s.c.Cluster.Self(), sync.OnceValue(s.c.Units.Cgroups))
	served := slices.SortedFunc(maps.Keys(terms), table.Service.Compare)
	var excess error
	if len(served) > maxListeners {
		served = served[:maxListeners]
		excess = fmt.Errorf("programs listen on more than %d registered ports; only the lowest are served",
			maxListeners)
	}
	s.trouble("listeners", excess)

	offer := &portpb.Offer{Incarnation: uint64(s.c.Cluster.Incarnation()), Addr: own.AsSlice()}
	var checked []netip.AddrPort
	for _, service := range served {
		r, bound := terms[service], listening[service.Proto][service.Port].bound
		at := netip.AddrPortFrom(own, service.Port)
		check := r.check && (!bound.IsValid() || bound == own) // a virtual address would lead to any server
		if check {
			checked = append(checked, at)
		}
		offer.Listeners = append(offer.Listeners, &portpb.Listener{Proto: uint32(service.Proto),
			Port: uint32(service.Port), Bound: bound.AsSlice(), Weight: r.weight, Failing: check && failing[at],
			Service: []byte(r.service)})
	}
	s.mu.Lock()
	s.checked, s.served = checked, len(served)
	s.mu.Unlock()
	if len(served) == 0 {
		return nil
	}
	value, _ := proto.Marshal(offer) // it has no text, which alone can be invalid
	return value
}
