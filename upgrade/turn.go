package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"ssi/cluster/ics"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// methodYield asks the leader to pass init on: id.Node → nothing.
const methodYield = "ssi.upgrade.Yield"

const causeDrain = "ssi upgrade --drain"

// catchUp returns when this node has seen all that was decided. A witness cannot ask for that, and only has its lease.
func (a *Agent) catchUp(ctx context.Context) error {
	if a.Cluster.Identity().Witness && a.Cluster.Serving().Load().OK {
		return nil
	}
	return a.Cluster.Barrier(ctx)
}

// turn is whose it is, if anybody's, and the revision of the key.
func (a *Agent) turn(ctx context.Context) (t api.UpgradeTurn, revision uint64, err error) {
	err = a.catchUp(ctx)
	if e, none := a.Cluster.Registry().Stale().Get(api.KeyUpgrade); none == nil {
		revision = e.Mod
		_ = json.Unmarshal(e.Value, &t) // else it is nobody's
	}
	if n := a.Cluster.Members().Load().Get(t.Node); !n.State.Alive() || n.Incarnation != t.Life {
		t = api.UpgradeTurn{}
	}
	return t, revision, err
}

func (a *Agent) takeTurn(ctx context.Context, drain bool) error {
	c := a.Cluster
	t, revision, err := a.turn(ctx)
	if err != nil {
		return err
	} else if t.Node != 0 && t.Node != c.Self() {
		return errno.New(errno.Exists, "", 0, "node %d is being upgraded or reloaded; try again later", t.Node)
	}
	t = api.UpgradeTurn{Node: c.Self(), Life: c.Incarnation(), Init: c.Members().Load().Init == c.Self()}
	b, _ := json.Marshal(t) // plain data
	_, err = c.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(api.KeyUpgrade, revision)},
		registry.PutOp(api.KeyUpgrade, b, 0))
	if err == nil && drain {
		_, err = c.SetState(ctx, c.Self(), member.Shutdown, causeDrain)
	}
	if err != nil {
		return err
	}
	a.preventReplay(ctx)
	return a.lendInit(ctx)
}

// preventReplay prepares for a daemon of release e6d5524d, which acts on every departure that it replays from the
// log. It would kill the commands of nodes that have long rejoined. Other releases need no snapshot, so a failure must
// not stop the upgrade.
func (a *Agent) preventReplay(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, a.Cluster.NodeLease()/8) // a trial lasts half a lease
	defer cancel()
	if err := a.Cluster.Snapshot(ctx); err != nil {
		a.Log.Warn("cannot store a snapshot; a return to e6d5524d may kill remote commands", "op", "upgrade",
			"err", err)
	}
}

// endTurn undoes that.
func (a *Agent) endTurn(ctx context.Context) error {
	c := a.Cluster
	t, revision, err := a.turn(ctx)
	if err != nil || t.Node != c.Self() {
		return err
	}
	if n := c.Members().Load().Get(t.Node); n.State == member.Shutdown && n.Cause == causeDrain {
		if _, err := c.SetState(ctx, t.Node, member.Up, causeDrain); err != nil {
			return err
		}
	}
	if t.Init && !soon(ctx, func(ctx context.Context) bool {
		_, _ = ics.CallJSON[struct{}](ctx, c.Transport(), c.Status().Load().Leader, methodYield, t.Node) // once more
		return c.Members().Load().Init == t.Node
	}) {
		a.Log.Warn("leadership stays with another node", "op", "upgrade")
	}
	_, err = c.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(api.KeyUpgrade, revision)},
		registry.DeleteOp(api.KeyUpgrade))
	return err
}

func (a *Agent) yield(ctx context.Context, to id.Node) (struct{}, error) {
	return struct{}{}, a.Cluster.Yield(ctx, to)
}

// canLend reports whether another voter may hold init.
func (a *Agent) canLend() bool {
	c := a.Cluster
	return slices.ContainsFunc(c.Status().Load().Voters, func(n id.Node) bool {
		other := c.Members().Load().Get(n)
		return n != c.Self() && other.State.Alive() && other.Info.Capable
	})
}

// lendInit spares the cluster an election, if it can. With most of the lease left then, there is time to go back.
func (a *Agent) lendInit(ctx context.Context) error {
	c := a.Cluster
	if a.canLend() && !soon(ctx, func(ctx context.Context) bool {
		return c.Yield(ctx, 0) == nil && c.Members().Load().Init != c.Self() && c.LeaseLeft() > c.NodeLease()*3/4
	}) {
		return errors.New("no other voter took over as leader, or the node's lease is renewed late")
	}
	return nil
}
