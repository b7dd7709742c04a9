package endpoint

import (
	"context"
	"time"

	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/internal/api"
	"ssi/internal/id"
)

// methodPlan returns a stream of Plan, to root only. Release e6d5524d gave it its name.
const methodPlan = "ssi.iod.Plan"

// Plan is what an Endpoint knows of the cluster.
type Plan struct {
	Life     id.Incarnation // of this node
	Serving  cluster.Serving
	Rotation uint64 // changes when the node daemon has stored the certificates of a new CA

	// These are set only while the node serves, because its view may otherwise be out of date.
	Epoch   id.Epoch
	Peers   map[id.Node]ics.Peer
	Revoked map[id.Node]time.Time // certificates issued until then are refused
	State   member.State          `json:",omitempty"` // of this node; release e6d5524d omits it
}

// Register makes the node daemon serve the plans.
func Register(local *api.Server, c *cluster.Cluster) {
	local.Handle(methodPlan, api.Limited(true, func(ctx context.Context, call *api.Call) error {
		return sendPlans(ctx, call, c)
	}))
}

// sendPlans sends the current plan and each later one. A node daemon that has just started knows less than its client,
// so it is silent until it serves or the lease of its predecessor is over.
func sendPlans(ctx context.Context, call *api.Call, c *cluster.Cluster) error {
	starting, cancel := context.WithTimeout(ctx, c.NodeLease())
	defer cancel()
	_, _ = c.Serving().Wait(starting, func(s cluster.Serving) bool { return s.OK })
	for {
		serving, fenced := c.Serving().Get()
		members, changed := c.Members().Get()
		rotation, rotated := c.Rotation().Get()
		p := Plan{Life: c.Incarnation(), Serving: serving, Rotation: rotation}
		if serving.OK {
			p.Epoch, p.Peers, p.Revoked = members.Epoch, map[id.Node]ics.Peer{}, map[id.Node]time.Time{}
			p.State = members.Get(c.Self()).State
			for _, n := range members.Nodes {
				p.Peers[n.Node] = ics.Peer{Addr: n.Info.Addr, Others: n.Info.Others, Incarnation: n.Incarnation,
					Member: n.State.Alive() && !n.Info.Witness, Cause: n.Cause}
				p.Revoked[n.Node] = c.Revoked(n.Node)
			}
		}
		if err := call.Send(p); err != nil {
			return err
		}
		select {
		case <-fenced:
		case <-rotated:
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
