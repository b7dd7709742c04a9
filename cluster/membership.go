package cluster

import (
	"context"

	"ssi/cluster/core"
	"ssi/cluster/member"
	"ssi/internal/id"
)

// SetState makes a transition that an operator may make.
func (c *Cluster) SetState(ctx context.Context, n id.Node, to member.State, cause string) (id.Epoch, error) {
	return c.command(ctx, member.Command{Op: member.SetState, Node: n, To: to, Cause: cause})
}

// command has a command to the membership decided.
func (c *Cluster) command(ctx context.Context, cmd member.Command) (id.Epoch, error) {
	raw, err := c.propose(ctx, core.Membership, cmd.Encode())
	if err != nil {
		return 0, err
	}
	return member.DecodeResult(raw)
}

// causeReady is the cause of the transition that goUp makes.
const causeReady = "ready"

// goUp takes this node from COMINGUP to UP as soon as it serves and Config.Ready agrees.
func (c *Cluster) goUp(ctx context.Context) {
	for {
		status, err := c.status.Wait(ctx, func(s core.Status) bool { return s.Serving && s.State == member.ComingUp })
		if err != nil {
			return
		}
		if c.cfg.Ready != nil && !c.cfg.Ready(ctx) {
			pause(ctx, retryPause)
			continue
		}
		_, err = c.command(ctx,
			member.Command{Op: member.MarkUp, Node: c.self, Incarnation: status.Incarnation, Cause: causeReady})
		if err == nil {
			_, _ = c.status.Wait(ctx, func(s core.Status) bool { return s.State != member.ComingUp })
		} else if ctx.Err() == nil {
			c.log.Warn("cannot change to state UP", "err", err)
			pause(ctx, retryPause)
		}
	}
}
