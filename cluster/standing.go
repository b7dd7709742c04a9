package cluster

import (
	"context"
	"fmt"
	"time"

	"ssi/cluster/clusterpb"
	"ssi/cluster/ics"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// Answers to a node go to its address in the membership. A node that is not there
// hears nothing: its port is blocked, it has another address now, or it runs on a
// copy of the state of the one that is there. It can still call the others, and asks
// them why.

// standingPause is how long a node without a lease waits between two questions.
const standingPause = time.Second

// serveStanding tells a node what this one knows of it, and whether it can be reached.
func (c *Cluster) serveStanding(ctx context.Context, _ *clusterpb.StandingRequest) (*clusterpb.StandingReply, error) {
	from := ics.Caller(ctx)
	n := c.members.Load().Get(from.Node)
	r := &clusterpb.StandingReply{Serving: c.serving.Load().OK, Incarnation: uint64(n.Incarnation),
		Alive: n.State.Alive(), Addr: n.Info.Addr}
	if !r.Serving {
		return r, nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := c.transport.Call(ctx, from.Node, clockMethod, &clusterpb.ClockRequest{},
		&clusterpb.ClockReply{}); err != nil {
		r.Unreachable = err.Error()
	}
	return r, nil
}

// inquire asks the others how this node stands while it is without a lease for
// longer than its start or a new leader takes, until ctx ends.
func (c *Cluster) inquire(ctx context.Context) {
	strange := time.Duration(0) // since when another machine is this node
	for ctx.Err() == nil {
		serving, changed := c.serving.Get()
		if serving.OK {
			strange = 0
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
		wait := c.timing.NodeLease
		if strange != 0 {
			wait = standingPause
		}
		if pause(ctx, wait); c.serving.Load().OK || c.leaving.Load() {
			continue
		}
		for _, n := range c.others() {
			r := &clusterpb.StandingReply{}
			ask, cancel := context.WithTimeout(ctx, 2*probeTimeout)
			err := c.transport.Call(ask, n, standingMethod, &clusterpb.StandingRequest{}, r)
			cancel()
			if err != nil || !r.GetServing() {
				continue // it is down, in the same position, or of an older version
			}
			now := boottime()
			if !r.GetAlive() || id.Incarnation(r.GetIncarnation()) == c.inc {
				strange = 0
			} else if strange == 0 {
				strange = now
			}
			c.stand(ctx, n, r, strange != 0 && now-strange > 2*c.timing.LeaderLease)
			break
		}
	}
}

// others is the nodes that this one knows.
func (c *Cluster) others() []id.Node {
	nodes := c.contacts()
	for _, n := range c.members.Load().Nodes {
		if n.Node != c.self && c.addrs.Addrs[n.Node] == "" {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}

// stand draws the conclusion from what node n says. copied is whether another machine
// has been this node for longer than an earlier life of this one could be.
func (c *Cluster) stand(ctx context.Context, n id.Node, r *clusterpb.StandingReply, copied bool) {
	known, own := id.Incarnation(r.GetIncarnation()), c.cfg.Info.Addr
	_ = c.run(ctx, func() { // it is told again
		switch {
		case copied:
			c.stop = errno.New(errno.Exists, "cluster", c.self,
				"another machine is node %d, at %s, and %s holds a copy of its state. "+
					"Empty that directory and join as a new node: ssi cluster join", c.self,
				r.GetAddr(), c.cfg.Dir)
		case r.GetAlive() && known != c.inc: // perhaps the life before
		case r.GetAddr() != own && known >= c.inc:
			c.core.Over(known)
		case r.GetAddr() == own && r.GetUnreachable() != "":
			c.core.Unheard(fmt.Sprintf("node %d receives from this node, but cannot answer it at %s: "+
				"open that port to the other nodes, or correct this node's address (%s)",
				n, own, r.GetUnreachable()))
		}
	})
}
