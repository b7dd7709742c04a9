package port

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/lvs/port/portpb"
	"ssi/lvs/table"
)

// Config is what a Service needs.
type Config struct {
	Cluster *cluster.Cluster
	Log     *slog.Logger
	// Stats are those of this node's forwarder, and nil while it does not direct.
	Stats func(context.Context) (table.Stats, error)
	// Loads asks the nodes for api.Load.Value, and has those that answer soon. It is for a node of which Directs says
	// that it forwards.
	Loads   func(context.Context) map[id.Node]int
	Directs func() bool
	// Virtual reports whether the cluster has a virtual address. Only then Units register ports.
	Virtual func() bool
	// Addresses returns the virtual addresses.
	Addresses func() []netip.Addr
	Units     Units
}

// Service is this node's part. Any goroutine may call its methods.
type Service struct {
	c     Config
	noted chan struct{} // holds a token when listening or failing has changed

	mu        sync.Mutex
	table     table.Table
	changed   chan struct{}
	listening map[netip.Addr]map[table.Proto]listeners // by the address at which they are reached
	checked   []netip.AddrPort
	failing   map[netip.AddrPort]bool
	served    int
	troubles  map[string]string
}

// New must be called before the cluster runs.
func New(c Config) *Service {
	s := &Service{c: c, noted: make(chan struct{}, 1), changed: make(chan struct{}),
		listening: map[netip.Addr]map[table.Proto]listeners{}, troubles: map[string]string{}}
	c.Cluster.Transport().Handle(trafficMethod, ics.Unary(s.traffic))
	return s
}

// Run serves until ctx ends.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.offer(ctx) })
	var weighing task
	defer weighing.stop()
	var (
		c       = s.c.Cluster
		weighed = make(chan map[id.Node]int)
		entries []*registry.Entry
		members *member.View
		offers  []offer
		loads   map[id.Node]int
		shares  map[id.Node]int
	)
	for {
		_, written := c.Revision().Get()
		nowMembers, moved := c.Members().Get()
		nowEntries, _, _ := c.Registry().Stale().List(offersPrefix, 0, "") // the prefix is valid
		news := nowMembers != members || !slices.Equal(nowEntries, entries)
		if news {
			entries, members, offers = nowEntries, nowMembers, living(nowEntries, nowMembers)
		}
		if now := sharesOf(offers, loads); news || !maps.Equal(now, shares) {
			shares = now
			s.publish(tableOf(offers, shares))
		}
		weighing.need(ctx, len(offers) > 0, func(ctx context.Context) { s.weigh(ctx, weighed) })
		select {
		case <-ctx.Done():
			return
		case loads = <-weighed:
		case <-written:
		case <-moved:
		}
	}
}

// Table is the servers of all nodes, and a channel that is closed when they are others.
func (s *Service) Table() (table.Table, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.table, s.changed
}

func (s *Service) publish(t table.Table) {
	if old, _ := s.Table(); maps.EqualFunc(old, t, slices.Equal) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.changed)
	s.table, s.changed = t, make(chan struct{})
}

// offer is that of a node that lives.
type offer struct {
	member.Node
	addr, other netip.Addr
	listeners   []*portpb.Listener
}

// living are the offers that count, by the numbers of their nodes.
func living(entries []*registry.Entry, members *member.View) (all []offer) {
	values := map[string][]byte{}
	for _, e := range entries {
		values[e.Key] = e.Value
	}
	for _, n := range members.Nodes {
		var o portpb.Offer
		if !n.State.Alive() || proto.Unmarshal(values[offersPrefix+n.Node.String()], &o) != nil {
			continue
		}
		if addr, ok := netip.AddrFromSlice(o.Addr); ok && id.Incarnation(o.Incarnation) == n.Incarnation {
			other, _ := netip.AddrFromSlice(o.OtherAddr)
			all = append(all, offer{n, addr, other, o.Listeners})
		}
	}
	return all
}

func tableOf(offers []offer, shares map[id.Node]int) table.Table {
	t, served := table.Table{}, map[table.Service]bool{}
	for _, o := range offers {
		for _, l := range o.listeners {
			served[serviceOf(l)] = served[serviceOf(l)] || !o.lastResort(l) && o.weight(l, shares) > 0
		}
	}
	for _, o := range offers {
		for _, l := range o.listeners {
			bound, _ := netip.AddrFromSlice(l.Bound)
			server := table.Server{Node: o.Node.Node, Addr: o.addr, Bound: bound, Weight: o.weight(l, shares),
				DualStack: o.other.IsValid()}
			if l.Other {
				server.Addr = o.other
			}
			if o.lastResort(l) && served[serviceOf(l)] {
				server.Weight = 0
			}
			t[serviceOf(l)] = append(t[serviceOf(l)], server)
		}
	}
	return t
}

// serviceOf is the service that a message names.
func serviceOf(m interface {
	GetProto() uint32
	GetPort() uint32
}) table.Service {
	return table.Service{Proto: table.Proto(m.GetProto()), Port: uint16(m.GetPort())}
}

// trouble notes what is wrong with something, or with nil that nothing is. It is logged when it is new.
func (s *Service) trouble(with string, err error) {
	s.mu.Lock()
	old := s.troubles[with]
	if delete(s.troubles, with); err != nil {
		s.troubles[with] = err.Error()
	}
	s.mu.Unlock()
	if err != nil && err.Error() != old {
		s.c.Log.Warn("registered ports", "op", "ports", "err", err)
	}
}

// Status is what `ssi status` shows.
func (s *Service) Status() (info api.PartInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.served > 0 {
		info.Does = fmt.Sprintf("serves %d of the registered ports", s.served)
	}
	info.Wrong = strings.Join(slices.Sorted(maps.Values(s.troubles)), "; ")
	return info
}
