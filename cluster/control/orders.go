package control

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// order is a shutdown that was asked for, as the registry keeps it.
type order struct {
	Action  string         `json:"action"`
	At      time.Time      `json:"at,omitzero"` // by the clock of the node it is meant for; zero: at once
	Message string         `json:"message,omitempty"`
	Kexec   bool           `json:"kexec,omitempty"`
	Drain   bool           `json:"drain,omitempty"`
	Force   bool           `json:"force,omitempty"`
	Life    id.Incarnation `json:"life"` // of the node it is meant for
}

// shutdown notes the order in the registry; the node it is for carries it out.
func (c *Control) shutdown(ctx context.Context, p api.ShutdownParams) (reply api.ShutdownReply, err error) {
	if p.Node == 0 {
		p.Node = c.Cluster.Self()
	}
	node := c.Cluster.Members().Load().Get(p.Node)
	switch {
	case node.State == member.NeverUp:
		return reply, errno.New(errno.NotFound, "shutdown", 0,
			"there is no node %d; `cluster` lists the nodes", p.Node)
	case !node.State.Alive():
		return reply, errno.New(errno.Unavailable, "shutdown", p.Node, "is %v already", node.State)
	case p.Delay < 0 || p.Delay > api.MaxShutdownDelay:
		return reply, errno.New(errno.Invalid, "shutdown", p.Node, "can be scheduled at most %v ahead",
			api.MaxShutdownDelay)
	}
	at := time.Now().Add(p.Delay)
	o := order{Action: p.Action, Message: p.Message, Kexec: p.Kexec, Drain: p.Drain, Force: p.Force,
		Life: node.Incarnation}
	if p.Delay > 0 {
		o.At = at.Add(c.Cluster.ClockOffsets(ctx)[p.Node])
	}
	switch p.Action {
	case api.ActionHalt, api.ActionPowerOff, api.ActionReboot:
		err = c.Cluster.Order(ctx, p.Node, o)
		if err == nil && p.Delay > 0 && node.State == member.Up {
			_, err = c.Cluster.SetState(ctx, p.Node, member.Shutdown, cause(o))
		}
	case api.ActionCancel:
		err = cancelOrder(ctx, c.Cluster, p.Node, "the shutdown was cancelled")
	default:
		err = errno.New(errno.Invalid, "shutdown", p.Node, "unknown action %q; use %s, %s, %s or %s",
			p.Action, api.ActionHalt, api.ActionPowerOff, api.ActionReboot, api.ActionCancel)
	}
	return api.ShutdownReply{Node: p.Node, At: at}, err
}

// cancelOrder withdraws the order that waits for this life of the node.
func cancelOrder(ctx context.Context, c *cluster.Cluster, n id.Node, why string) error {
	node := c.Members().Load().Get(n)
	view, err := c.Registry().View(ctx)
	if err != nil {
		return err
	}
	if ord, err := orderFor(view, n); err != nil || ord.Life != node.Incarnation {
		return errno.New(errno.NotFound, "shutdown", n, "no shutdown is scheduled")
	}
	_, drained := c.Drained(n)
	if err := c.Order(ctx, n, nil); err != nil || node.State != member.Shutdown || drained {
		return err
	}
	_, err = c.SetState(ctx, n, member.Up, why)
	return err
}

// orderFor is what the registry holds for a node, of whatever life.
func orderFor(view registry.View, n id.Node) (ord order, err error) {
	e, err := view.Get(cluster.OrderKey(n))
	if err != nil {
		return order{}, err
	}
	return ord, json.Unmarshal(e.Value, &ord)
}

// cause is what the transitions of a shutdown say.
func cause(o order) string {
	text := "shutdown (" + o.Action + ")"
	if o.Message != "" {
		text += ": " + o.Message
	}
	return text
}

// Orders carries out the shutdowns of this node.
type Orders struct {
	Cluster *cluster.Cluster
	Log     *slog.Logger
	// End ends this machine in order, as the action says; it is called once.
	End func(action, cause string, kexec bool)
	// PrepareKexec loads a kernel, and reports whether the machine can reboot by kexec.
	PrepareKexec func(context.Context) bool
	// Drain migrates the jobs of this node, and fails if work would be lost.
	Drain func(ctx context.Context, force bool) error
}

// maxWait is how long Run waits without looking at the clock, which somebody may
// set.
const maxWait = time.Minute

// cancelRetry is the pause before Run looks at an order again that it has tried to cancel.
const cancelRetry = time.Second

// Run waits for an order for this life of the node and for its time, carries it
// out and returns; or returns when ctx ends. A node that an operator set to
// GOINGDOWN powers off.
func (o *Orders) Run(ctx context.Context) {
	// The log may hold an order that was canceled later.
	_, _ = o.Cluster.Current().Wait(ctx, func(is bool) bool { return is })
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		view, viewChanged := o.Cluster.Members().Get()
		_, keysChanged := o.Cluster.Revision().Get()
		wait := maxWait
		if ord, ok := o.pending(); ok {
			if wait = min(wait, time.Until(ord.At)); wait <= 0 && !o.drain(ctx, ord) {
				wait = cancelRetry
			} else if wait <= 0 {
				// If the daemon ends meanwhile, its successor finds the order.
				if kexec := ord.Kexec && o.PrepareKexec(ctx); ctx.Err() == nil {
					o.End(ord.Action, cause(ord), kexec)
				}
				return
			}
		} else if node := view.Get(o.Cluster.Self()); node.State == member.GoingDown &&
			node.Incarnation == o.Cluster.Incarnation() && !o.Cluster.Leaving() {
			o.End(api.ActionPowerOff, node.Cause, false)
			return
		}
		timer.Reset(wait)
		select {
		case <-ctx.Done():
		case <-viewChanged:
		case <-keysChanged:
		case <-timer.C:
		}
	}
}

// drain reports whether an order is still to be carried out after the drain that it may ask for. It cancels the order
// if that fails.
func (o *Orders) drain(ctx context.Context, ord order) bool {
	if !ord.Drain {
		return true
	}
	err := o.Drain(ctx, ord.Force)
	if now, ok := o.pending(); !ok || !now.At.Equal(ord.At) { // an operator has changed it meanwhile
		return false
	} else if err == nil || ord.Force {
		return true
	}
	why := fmt.Sprintf("the shutdown was cancelled: %.200s", err)
	o.Log.Error("the node stays on, because it cannot be drained", "op", "shutdown", "err", err)
	if err := cancelOrder(ctx, o.Cluster, o.Cluster.Self(), why); err != nil {
		o.Log.Warn("cannot cancel the shutdown", "op", "shutdown", "err", err)
	}
	return false
}

// pending is the order that waits for this life of the node. One for an earlier
// life, which the membership may still show, has been carried out.
func (o *Orders) pending() (order, bool) {
	ord, err := orderFor(o.Cluster.Registry().Stale(), o.Cluster.Self())
	if err != nil {
		if !errno.Is(err, errno.NotFound) {
			o.Log.Error("cannot read a shutdown request", "op", "shutdown", "err", err)
		}
		return order{}, false
	}
	return ord, ord.Life == o.Cluster.Incarnation()
}
