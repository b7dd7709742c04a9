package cluster

import (
	"context"

	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// A node that an operator has set to SHUTDOWN is drained. The registry records that, because the membership forgets a
// node's state when it reboots.

// Drain sets a node to SHUTDOWN, and makes it return to that state after every reboot until Undrain.
func (c *Cluster) Drain(ctx context.Context, n id.Node, cause string) (id.Epoch, error) {
	epoch, err := c.SetState(ctx, n, member.Shutdown, cause)
	if err == nil {
		_, err = c.Registry().Put(ctx, true, keyDrained(n), []byte(cause), 0)
	}
	return epoch, err
}

// Undrain sets a node to UP. A node whose state does not allow that stays drained.
func (c *Cluster) Undrain(ctx context.Context, n id.Node, cause string) (id.Epoch, error) {
	state := c.members.Load().Get(n).State
	if _, drained := c.Drained(n); drained && state != member.Up && !state.Settable(member.Up) {
		return 0, errno.New(errno.Invalid, "set state", n, "it is %v, and stays drained; try again after its boot",
			state)
	} else if drained || state == member.Shutdown {
		if _, err := c.Registry().Txn(ctx, true, nil, registry.DeleteOp(keyDrained(n))); err != nil {
			return 0, err
		}
	}
	return c.SetState(ctx, n, member.Up, cause)
}

// Drained reports whether Drain applies to a node, as far as this node knows, and returns its cause.
func (c *Cluster) Drained(n id.Node) (cause string, is bool) {
	e, err := c.Registry().Stale().Get(keyDrained(n))
	if err != nil {
		return "", false
	}
	return string(e.Value), true
}

// stillDrained reports whether this node has just come up although it is drained. No transition leads from COMINGUP to
// SHUTDOWN, and released versions would not apply a new one.
func (c *Cluster) stillDrained() (cause string, is bool) {
	if n := c.members.Load().Get(c.self); n.State != member.Up || n.Cause != causeReady {
		return "", false
	}
	return c.Drained(c.self)
}

// stayDrained returns this node to SHUTDOWN when it comes up drained, until ctx ends.
func (c *Cluster) stayDrained(ctx context.Context) {
	if _, err := c.Current().Wait(ctx, func(is bool) bool { return is }); err != nil {
		return
	}
	follow(ctx, c.log, "stay drained", c.members, func(*member.View) (err error) {
		if cause, is := c.stillDrained(); is {
			_, err = c.SetState(ctx, c.self, member.Shutdown, cause)
		}
		return err
	})
}

// TakesWork reports whether this node accepts new work from other nodes.
func (c *Cluster) TakesWork() bool {
	state := c.members.Load().Get(c.self).State
	_, drained := c.stillDrained()
	return !drained && state != member.Shutdown && state != member.GoingDown
}
