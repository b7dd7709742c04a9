package lvs

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"ssi/cluster/member"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/netconf"
	"ssi/internal/retry"
	"ssi/lvs/ipvs"
	"ssi/lvs/table"
)

const (
	// handoverTime is how long a director that has resigned takes no packets after the next one should have announced
	// itself. Clients send them to it until then, and it would reset the connections of other servers.
	handoverTime = 250 * time.Millisecond
	// learnTime is how long the successor of a drained director waits for the backends to announce their connections.
	learnTime = 4 * firstRepeat
)

// orders say what a node is to do; the zero value is nothing.
type orders struct {
	settings
	links
	table    table.Table
	accepts  []netip.Addr // it takes packets for these
	standsBy bool         // it could direct, or does
	directs  bool
	listens  bool // a node is drained, so the director must accept announcements
}

// duty is what a node does in its kernel and on the wire.
type duty struct {
	done       orders // the last ones
	tidy       bool   // what an earlier daemon left was looked at
	noIPVS     bool   // its modules cannot be loaded
	noBypass   bool   // there are no routes of bypassGateway
	kernel     *ipvs.Kernel
	relay      table.Forwarder
	relayed    []netip.Addr // its addresses
	responders map[netip.Addr]*netconf.Responder
}

// carryOut does it. Clients are called last, and sent away first.
func (d *Director) carryOut(ctx context.Context, o orders) error {
	if !d.tidy && claimOf(d.Cluster.Registry().Stale()).revision == 0 && !o.directs {
		return nil // there never was a director
	}
	d.directs.Store(d.done.directs || o.directs)
	defer d.directs.Store(o.directs)
	var resigned error
	if d.done.directs && !o.directs {
		d.silence(nil)
		resigned = errors.Join(netconf.Accept(nil, 0), d.forwardFor(o))
		d.awaitSuccessor(ctx, o)
	}
	succeeds := o.directs && o.listens && d.done.standsBy && !d.done.directs
	d.done = o
	forwarded := cmp.Or(d.forwardFor(o), d.routeReplies(o))
	if succeeds {
		_ = retry.Pause(ctx, learnTime) // the daemon ends
	}
	if i := slices.IndexFunc(o.accepts, netip.Addr.Is4); !o.directs && i >= 0 {
		forwarded = cmp.Or(forwarded, admitForwarded(d.selfInfo(), o.accepts[i]))
	}
	life := time.Duration(0)
	if o.directs {
		life = max(d.left(), time.Nanosecond)
	}
	if err := netconf.Accept(o.accepts, life); err != nil || !o.directs {
		d.silence(nil)
		return cmp.Or(err, resigned, forwarded)
	}
	return cmp.Or(d.respond(o), forwarded)
}

// awaitSuccessor waits until clients no longer send to a director that has resigned, or the daemon ends.
func (d *Director) awaitSuccessor(ctx context.Context, o orders) {
	pause := handoverTime
	if o.listens {
		pause += learnTime
		limited, cancel := context.WithTimeout(ctx, lookTime)
		defer cancel()
		for range retry.Until(limited, 10*time.Millisecond, 50*time.Millisecond) {
			if next, _ := d.Who(); next != 0 && next != d.Cluster.Self() {
				break
			}
		}
	}
	_ = retry.Pause(ctx, pause)
}

// hasIPVS loads it, if that was not tried.
func (d *Director) hasIPVS() bool {
	if d.kernel == nil && !d.noIPVS {
		err := d.Load(ipvs.Modules())
		if d.noIPVS = !ipvs.Loaded(); d.noIPVS {
			d.Log.Info("the kernel has no IPVS: connections will not survive a failure of this director", "op", "cvip",
				"err", err)
		}
	}
	return !d.noIPVS
}

// forwarder is the one that is open, or nil.
func (d *Director) forwarder() table.Forwarder {
	if d.kernel != nil {
		return d.kernel
	}
	return d.relay
}

// forwardFor opens, fills or closes the forwarder.
func (d *Director) forwardFor(o orders) (failed error) {
	kernel := o.standsBy && d.hasIPVS()
	if d.kernel == nil && (kernel || !d.tidy && ipvs.Loaded()) {
		d.kernel, failed = ipvs.Open(func(n id.Node) bool { return d.Cluster.Members().Load().Get(n).State.Alive() })
		if failed != nil {
			return failed
		}
	}
	if !d.tidy && !ipvs.Loaded() { // the rules of an earlier daemon's relay lead nowhere
		relay := d.Relay()
		for _, vip := range o.vips {
			_ = relay.Apply(vip, nil) // where it fails, it did before
		}
		_ = relay.Close()
	}
	d.tidy = true
	vips := slices.DeleteFunc(slices.Clone(o.vips), func(a netip.Addr) bool { return !slices.Contains(d.unused, a) })
	if kernel {
		failed = d.kernel.SetRole(ipvs.Role{Directs: o.directs, Masquerade: o.Forwarding == config.ForwardMasquerade,
			Listens: o.directs && o.listens, Channel: o.sync})
	}
	if d.kernel != nil && (!kernel || failed != nil) {
		failed, d.kernel = errors.Join(failed, d.kernel.Close()), nil
	}
	if d.relay != nil && (!o.directs || !slices.Equal(vips, d.relayed)) {
		failed, d.relay = errors.Join(failed, d.relay.Close()), nil
	}
	switch {
	case d.kernel != nil:
		failed = d.kernel.Keep(vips)
	case !kernel && o.directs && d.relay == nil:
		d.relay, d.relayed = d.Relay(), vips
	}
	if f := d.forwarder(); f != nil {
		for _, vip := range vips {
			failed = cmp.Or(failed, f.Apply(vip, o.table.For(vip)))
		}
	}
	if o.directs && o.gateway != "" {
		failed = cmp.Or(failed, enableForwarding(d.selfInfo(), o.gateway, o.vips[0].Is6()))
	}
	return failed
}

func (d *Director) selfInfo() member.Info {
	return d.Cluster.Members().Load().Get(d.Cluster.Self()).Info
}

// routeReplies makes the replies of a masqueraded backend reach the director.
func (d *Director) routeReplies(o orders) (err error) {
	gateway, _ := netip.ParseAddr(o.Gateway) // direct routing has none
	if gateway.IsValid() {
		err = ignoreRedirects(gateway)
	}
	if gateway.IsValid() || !d.noBypass {
		director := d.Cluster.Members().Load().Get(claimOf(d.Cluster.Registry().Stale()).Node)
		addr, _ := netip.ParseAddrPort(director.Info.Addr) // a name has no detour
		err = cmp.Or(bypassGateway(gateway, addr.Addr()), err)
		d.noBypass = !gateway.IsValid() && err == nil
	}
	return err
}

// respond answers ARP and neighbor solicitations for what the director accepts.
func (d *Director) respond(o orders) (failed error) {
	d.silence(func(a netip.Addr, r *netconf.Responder) bool {
		return slices.Contains(o.accepts, a) && o.of[a] != nil && o.of[a].Index == r.Link.Index &&
			slices.Equal(o.of[a].HardwareAddr, r.Link.HardwareAddr)
	})
	for _, a := range o.accepts {
		if r := d.responders[a]; r != nil {
			failed = cmp.Or(failed, r.Rival())
		} else if o.of[a] != nil { // else the claim is behind the settings
			r, err := netconf.Respond(o.of[a], a, func() bool { return d.left() > 0 })
			if failed = cmp.Or(failed, err); err == nil {
				d.responders[a] = r
			}
		}
	}
	return failed
}

// silence ends the responders, but for those that stay.
func (d *Director) silence(stays func(netip.Addr, *netconf.Responder) bool) {
	for a, r := range d.responders {
		if stays == nil || !stays(a, r) {
			r.Close()
			delete(d.responders, a)
		}
	}
}
