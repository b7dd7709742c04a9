// Package relay forwards the ports of a virtual address in user space, for kernels without IPVS. Servers see the
// director's address instead of the client's, and connections do not survive the director.
//
// The director may also be a server, so its programs must be able to bind any port. The relay therefore opens one
// listener (front) per service on a kernel-assigned port, and an nftables table redirects packets to it (redirect.go).
// Each new connection or datagram sender goes to a server chosen by weighted least connections (front.go).
//
// There is one goroutine per listener, two per connection (tcp.go), one per datagram sender (udp.go), and one that
// computes rates and repairs the tables. Close waits for all of them. Relay.applying is acquired before Relay.mu,
// which is never held while blocking.
//
// The relay allows maxFronts services, maxConns connections and maxFlows datagram senders. For each connection it
// tries up to maxTries servers, each for dialTime.
//
// The relay must never bind a service's port, or connect to a virtual address, which would loop back to the relay.
package relay

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/retry"
	"ssi/lvs/table"
)

const maxFronts = 4096

// Relay is a table.Forwarder.
type Relay struct {
	log  *slog.Logger
	ctx  context.Context // ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup

	applying sync.Mutex // guards redirect; who changes fronts has both locks
	redirect redirect

	mu           sync.Mutex // also guards what changes of fronts and servers
	fronts       map[netip.Addr]map[table.Service]*front
	conns, flows int
	warnings     rate.Bucket
}

// New makes one that forwards nothing yet. The caller must Close it.
func New(log *slog.Logger) *Relay {
	r := &Relay{log: log, fronts: map[netip.Addr]map[table.Service]*front{},
		warnings: rate.Bucket{Burst: 1, Every: time.Minute}}
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.wg.Go(func() {
		for last := time.Now(); retry.Pause(r.ctx, time.Second) == nil; last = time.Now() {
			r.mend()
			r.sample(time.Since(last))
		}
	})
	return r
}

// Apply makes t all that is forwarded for vip. Connections go on when their server or service is taken out.
func (r *Relay) Apply(vip netip.Addr, t table.Table) (failed error) {
	r.applying.Lock()
	defer r.applying.Unlock()
	if r.ctx.Err() != nil {
		return fmt.Errorf("relay %s: %w", vip, net.ErrClosed)
	}
	room := maxFronts
	for addr, fronts := range r.fronts {
		if addr != vip {
			room -= len(fronts)
		}
	}
	old, fronts := r.fronts[vip], map[table.Service]*front{}
	for _, s := range slices.SortedFunc(maps.Keys(t), table.Service.Compare) {
		if !slices.ContainsFunc(t[s], reachable) { // as for a front whose port is registered: each would make another
			continue
		}
		if len(fronts) >= room {
			failed = fmt.Errorf("relay %s: more than %d ports have servers; only the lowest are served", vip,
				maxFronts)
			break
		}
		f := old[s]
		if f == nil {
			var err error
			if f, err = r.open(vip, s); err != nil {
				failed = cmp.Or(failed, fmt.Errorf("relay port %s of %s: %w", s, vip, err))
				continue
			}
		}
		fronts[s] = f
	}
	r.mu.Lock()
	r.fronts[vip] = fronts
	for s, f := range fronts {
		f.set(t[s])
	}
	r.mu.Unlock()
	failed = cmp.Or(r.redirect.set(vip, fronts), failed)
	for s, f := range old {
		if fronts[s] != f {
			f.close()
		}
	}
	return failed
}

// mend writes the tables again that somebody has removed, as `nft flush ruleset` does.
func (r *Relay) mend() {
	r.applying.Lock()
	defer r.applying.Unlock()
	for vip, fronts := range r.fronts {
		if err := r.redirect.set(vip, fronts); err != nil {
			r.warn("ports are not relayed", err)
		}
	}
}

func (r *Relay) warn(what string, err error) {
	r.mu.Lock()
	due := r.warnings.Take(time.Now())
	r.mu.Unlock()
	if due {
		r.log.Warn("port relay error", "op", "relay", "err", fmt.Errorf("%s: %w", what, err))
	}
}

// each calls f for all servers, with the lock.
func (r *Relay) each(f func(table.Service, *server)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, fronts := range r.fronts {
		for service, front := range fronts {
			for _, s := range front.servers {
				f(service, s)
			}
		}
	}
}

// sample makes the rates of the time that has passed.
func (r *Relay) sample(passed time.Duration) {
	per := func(n uint64) uint64 { return uint64(float64(n)/passed.Seconds() + 0.5) }
	r.each(func(_ table.Service, s *server) {
		old, in, out := s.sampled, s.in.Load(), s.out.Load()
		s.sampled = table.Traffic{Conns: s.conns, InBytes: in, OutBytes: out, ConnRate: per(s.conns - old.Conns),
			InRate: per(in - old.InBytes), OutRate: per(out - old.OutBytes)}
	})
}

// Stats is the sum for all addresses. It never fails.
func (r *Relay) Stats() (table.Stats, error) {
	stats := table.Stats{}
	r.each(func(service table.Service, s *server) {
		if stats[service] == nil {
			stats[service] = map[id.Node]table.Traffic{}
		}
		t := stats[service][s.node]
		stats[service][s.node] = table.Traffic{Active: t.Active + s.active, Conns: t.Conns + s.conns,
			InBytes: t.InBytes + s.in.Load(), OutBytes: t.OutBytes + s.out.Load(),
			ConnRate: t.ConnRate + s.sampled.ConnRate, InRate: t.InRate + s.sampled.InRate,
			OutRate: t.OutRate + s.sampled.OutRate}
	})
	return stats, nil
}

// Close ends all connections and removes the tables. Nothing can be applied afterwards.
func (r *Relay) Close() error {
	r.applying.Lock()
	r.stop()
	r.mu.Lock()
	all := r.fronts
	r.fronts = nil
	r.mu.Unlock()
	for _, fronts := range all {
		for _, f := range fronts {
			f.close()
		}
	}
	r.applying.Unlock()
	r.wg.Wait() // the resets to the clients still need the tables
	r.applying.Lock()
	defer r.applying.Unlock()
	return r.redirect.close()
}
