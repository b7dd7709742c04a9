package lvs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/netconf"
	"ssi/internal/retry"
	"ssi/lvs/table"
)

// lookTime is how often a node looks at what does not tell of its changes. The director does it more often if its
// lease is short: it renews the lifetime of the addresses then.
const lookTime = 2 * time.Second

// Config is what a Director works with.
type Config struct {
	Cluster  *cluster.Cluster
	Settings config.CVIP // of this node
	// Table tells the servers, and when that changes.
	Table func() (table.Table, <-chan struct{})
	Load  func(modules []string) error // into the kernel
	Relay func() table.Forwarder       // makes the one for kernels without IPVS
	Log   *slog.Logger
}

// Director is that of one node, whether it directs, stands by, or only serves.
type Director struct {
	Config
	wake, claimChanged chan struct{} // of capacity 1; for Run and announce

	serving atomic.Pointer[bool] // nil: not known yet, and what an earlier daemon left goes on
	directs atomic.Bool          // see Directs

	held   claim        // what this daemon wrote last, while it directs
	unused []netip.Addr // those of the last claim that was seen to stand
	direct bool         // of that, too
	duty

	mu      sync.Mutex
	info    api.PartInfo
	forward table.Forwarder // while it directs
}

// New makes a Director.
func New(c Config) *Director {
	return &Director{Config: c, wake: make(chan struct{}, 1), claimChanged: make(chan struct{}, 1),
		responders: map[netip.Addr]*netconf.Responder{}}
}

// Serve tells that the node serves.
func (d *Director) Serve() {
	d.serving.Store(new(true))
	d.signal()
}

// Fence tells that it does not. No ARP is answered once it returns; the loop ends the forwarding.
func (d *Director) Fence(string) {
	d.serving.Store(new(false))
	d.signal()
}

func (d *Director) signal() {
	for _, c := range []chan struct{}{d.wake, d.claimChanged} {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

// left is for how long the lease of this node still holds.
func (d *Director) left() time.Duration {
	var now unix.Timespec
	serving := d.serving.Load()
	if serving == nil || !*serving || unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) != nil {
		return 0
	}
	return d.Cluster.ServingUntil() - time.Duration(now.Nano())
}

// Run does this node's part until ctx ends, and then takes the addresses from it.
func (d *Director) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { d.watch(ctx) })
	wg.Go(func() { d.announce(ctx) })
	defer func() { d.tell(d.carryOut(ctx, orders{})) }()
	for ctx.Err() == nil {
		members, joined := d.Cluster.Members().Get()
		servers, changed := d.Table()
		var again <-chan time.Time
		var err error
		o := orders{table: servers}
		if serving := d.serving.Load(); serving != nil {
			if *serving {
				err = d.decide(ctx, members, &o)
			} else {
				d.held = claim{}
			}
			err = cmp.Or(d.carryOut(ctx, o), err)
			d.tell(err)
		}
		switch {
		case o.directs:
			again = time.After(min(lookTime, max(d.left()/3, d.Cluster.NodeLease()/20)))
		case o.from != 0 || err != nil:
			again = time.After(lookTime)
		}
		if !o.standsBy {
			changed = nil
		}
		select {
		case <-ctx.Done():
		case <-d.wake:
		case <-joined:
		case <-changed:
		case <-again:
		}
	}
}

// watch wakes the loop when its keys change.
func (d *Director) watch(ctx context.Context) {
	reg := d.Cluster.Registry()
	for range retry.Until(ctx, 10*time.Millisecond, 100*time.Millisecond) {
		w, err := reg.Watch(keys, reg.Stale().Revision())
		if err != nil {
			continue
		}
		for ; err == nil; _, err = w.Next(ctx) {
			d.signal()
		}
		w.Close()
	}
}

// decide finds out what this node is to do, and claims or resigns. The orders hold after an error, too.
func (d *Director) decide(ctx context.Context, members *member.View, o *orders) error {
	published := d.publish(ctx)
	view, self := d.Cluster.Registry().Stale(), members.Get(d.Cluster.Self())
	s, differs := settingsOf(view, members, self.Node)
	c := claimOf(view)
	if view.Revision() < d.held.revision {
		c = d.held
	}
	stands := c.stands(members)
	if stands {
		d.unused, d.direct = c.Addresses, c.Direct
	}
	if s.from == 0 {
		d.unused = nil
	}
	o.settings, o.listens = s, d.direct && anyDrained(members)
	var unfit, err error
	if s.permits(self) {
		o.links, unfit = s.links(self.Info, members.Nodes)
		o.standsBy = unfit == nil
	}
	mine := c.Node == self.Node && c.Incarnation == d.Cluster.Incarnation()
	switch {
	case o.standsBy && (mine || !stands):
		err = d.direction(ctx, c, members.Epoch, o)
	case mine:
		d.held = claim{}
		d.silence(nil) // before another node hears of it
		_, err = d.swap(ctx, claim{revision: c.revision})
	default:
		d.held = claim{}
	}
	if o.directs = d.held.Node != 0; o.directs {
		o.accepts = d.held.Addresses
	} else if d.direct {
		o.accepts = slices.DeleteFunc(slices.Clone(s.vips), func(a netip.Addr) bool {
			return !slices.Contains(d.unused, a)
		})
	}
	switch {
	case stands || s.from == 0:
	case unfit != nil:
		err = cmp.Or(err, fmt.Errorf("there is no director, and this node cannot become one: %w", unfit))
	case members.Init == self.Node && self.State == member.Up && !slices.ContainsFunc(members.Nodes, s.permits):
		err = cmp.Or(err, fmt.Errorf("there is no director: none of %q is up", s.Directors))
	}
	return cmp.Or(published, err, differs)
}

// direction claims what c leaves to this node, or keeps its claim up to date.
func (d *Director) direction(ctx context.Context, c claim, epoch id.Epoch, o *orders) error {
	next := claim{Node: d.Cluster.Self(), Incarnation: d.Cluster.Incarnation(), Epoch: epoch, revision: c.revision,
		Direct: d.hasIPVS() && o.Forwarding == config.ForwardDirect}
	// Who begins writes the claim even if that has its name: a resignation may be on its way. And it does not probe:
	// the addresses of the last director must not wait, and several nodes that probe take each other for users.
	begins := d.held.revision != c.revision || d.held.Node == 0
	var taken error
	if begins {
		d.held = claim{}
		d.silence(nil)
	} else {
		taken = d.probe(ctx, o.links)
	}
	next.Addresses = slices.DeleteFunc(slices.Clone(d.unused), func(a netip.Addr) bool { return o.of[a] == nil })
	if !begins && next.Direct == c.Direct && slices.Equal(next.Addresses, c.Addresses) {
		return taken
	}
	next, err := d.swap(ctx, next)
	if _, lost := errors.AsType[*registry.ConflictError](err); lost {
		d.held = claim{}
		return nil
	}
	if err == nil {
		d.held = next
		d.signal()
	}
	return cmp.Or(err, taken)
}

// probe adds to d.unused the addresses that no other machine has.
func (d *Director) probe(ctx context.Context, l links) error {
	addrs := slices.DeleteFunc(slices.SortedFunc(maps.Keys(l.of), netip.Addr.Compare), func(a netip.Addr) bool {
		return slices.Contains(d.unused, a)
	})
	taken := make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, a := range addrs {
		wg.Go(func() { taken[i] = netconf.Unused(ctx, l.of[a], a) })
	}
	wg.Wait()
	for i, a := range addrs {
		if taken[i] == nil {
			d.unused = append(slices.Clone(d.unused), a)
		}
	}
	return cmp.Or(taken...)
}

// tell notes how this node is, and logs what is new.
func (d *Director) tell(err error) {
	var info api.PartInfo
	if err != nil && !errors.Is(err, context.Canceled) {
		info.Wrong, info.Todo = err.Error(), "see [cvip] in ssi.toml"
	}
	var forward table.Forwarder
	var vips []string
	for _, a := range d.done.vips {
		if d.responders[a] != nil {
			vips = append(vips, a.String())
		}
	}
	if len(vips) > 0 {
		how := map[bool]string{true: "direct routing", false: "masquerading"}[d.held.Direct]
		if forward = d.forwarder(); d.relay != nil {
			how = "a relay, because the kernel has no IPVS"
		}
		info.Does = fmt.Sprintf("directs %s by %s", strings.Join(vips, ", "), how)
	}
	d.mu.Lock()
	was := d.info
	d.info, d.forward = info, forward
	d.mu.Unlock()
	if info.Does != was.Does {
		d.Log.Info("the virtual address", "op", "cvip", "node", cmp.Or(info.Does, "no longer the director"))
	}
	if info.Wrong != was.Wrong && info.Wrong != "" {
		d.Log.Warn("virtual address error", "op", "cvip", "err", err)
	}
}

// Directs reports whether this node is the director, or is still handing that role over.
func (d *Director) Directs() bool { return d.directs.Load() }

// Status is what others see of it.
func (d *Director) Status() api.PartInfo {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.info
}

// Stats is what this node has forwarded; nil if it does not direct.
func (d *Director) Stats(context.Context) (table.Stats, error) {
	d.mu.Lock()
	forward := d.forward
	d.mu.Unlock()
	if forward == nil {
		return nil, nil
	}
	return forward.Stats()
}
