package cluster

import (
	"context"

	"ssi/cluster/ics"
	"ssi/internal/id"
)

// readmitMethod asks the leader to pass its leadership to the caller if it cannot reach a node: id.Node → nothing.
const readmitMethod = "ssi.cluster.Readmit"

// Readmit lets an essential node rejoin although it is cut off from the leader: if this node can reach it, this node
// asks for the leadership. essential returns that node, or 0, and must agree on all nodes. It runs until ctx ends.
//
// A leader that reaches the node refuses, so leadership does not move back and forth.
func (c *Cluster) Readmit(ctx context.Context, essential func() id.Node) {
	for ctx.Err() == nil {
		pause(ctx, c.timing.NodeLease)
		n, status := essential(), c.status.Load()
		if n == 0 || !c.couldReadmit(ctx, n) {
			continue
		}
		pause(ctx, c.timing.LeaderLease) // a node that has just started joins without help
		if essential() != n || !c.couldReadmit(ctx, n) || !c.reachesQuorum(ctx) ||
			c.status.Load().Term != status.Term {
			continue
		}
		ask, cancel := context.WithTimeout(ctx, 3*probeTimeout)
		_, err := ics.CallJSON[struct{}](ask, c.transport, status.Leader, readmitMethod, n)
		if cancel(); err != nil && ctx.Err() == nil {
			c.log.Warn("cannot ask for the leadership to let a node rejoin", "peer", n, "err", err)
		}
	}
}

// couldReadmit reports whether this node may become the leader, and reaches n although n was declared dead.
func (c *Cluster) couldReadmit(ctx context.Context, n id.Node) bool {
	s := c.status.Load()
	return s.Serving && s.Voter && s.Leader != c.self && c.cfg.Info.Capable && c.declaredDead(n) &&
		c.Ping(ctx, n) == nil
}

func (c *Cluster) declaredDead(n id.Node) bool {
	node := c.members.Load().Get(n)
	return node.Incarnation != 0 && !node.State.Alive()
}

// reachesQuorum reports whether this node could win an election.
func (c *Cluster) reachesQuorum(ctx context.Context) bool {
	voters, reached := c.status.Load().Voters, 0
	for _, n := range voters {
		if n == c.self || c.Ping(ctx, n) == nil {
			reached++
		}
	}
	return reached > len(voters)/2
}

func (c *Cluster) serveReadmit(ctx context.Context, n id.Node) (struct{}, error) {
	if !n.Valid() || !c.declaredDead(n) || c.Ping(ctx, n) == nil || ctx.Err() != nil {
		return struct{}{}, ctx.Err()
	}
	successor := ics.Caller(ctx).Node
	c.log.Warn("offering the leadership to a voter that reaches an essential node", "peer", n, "to", successor)
	return struct{}{}, c.Yield(ctx, successor)
}
