package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"ssi/cluster/clusterpb"
	"ssi/cluster/member"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// A node that dies leaves something in the daemons of the others: calls that wait for it, programs that run
// for it. Each cleans up by itself, and the leader takes the dead node from KCLEANUP on when all have.

// cleanTime is how long the leader waits for the others before it asks again.
const cleanTime = 2 * time.Second

// life is one of a node: its incarnation.
type life struct {
	node id.Node
	inc  id.Incarnation
}

// departure is a life that ended.
type departure struct {
	life
	cause    string
	repeated bool // the cleanup may be complete, so the node can rejoin at any time
}

// departures are those after which this daemon has not cleaned up yet, in order. There are at most as many as
// the membership had transitions meanwhile.
type departures struct {
	mu    sync.Mutex
	queue *Published[[]departure]
}

func newDepartures() *departures { return &departures{queue: newPublished[[]departure](nil)} }

func (d *departures) add(more ...departure) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(more) > 0 {
		d.queue.set(append(slices.Clone(d.queue.Load()), more...))
	}
}

// done takes the first away.
func (d *departures) done() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.queue.set(d.queue.Load()[1:])
}

// departed is the lives that ended between two views.
func (c *Cluster) departed(before, after *member.View) (all []departure) {
	for _, old := range before.Nodes {
		now := after.Get(old.Node)
		if !old.State.Alive() || old.Node == c.self || now.State.Alive() && now.Incarnation == old.Incarnation {
			continue
		}
		cause := now.Cause
		switch {
		case now.State == member.NeverUp:
			cause = "it was removed from the cluster"
		case now.Incarnation != old.Incarnation:
			cause = "it restarted"
		}
		all = append(all, departure{life{old.Node, old.Incarnation}, cause, false})
	}
	return all
}

// alreadyDead returns the departures that a previous daemon may have missed.
func (c *Cluster) alreadyDead(view *member.View) (all []departure) {
	for _, n := range view.Nodes {
		if !n.State.Alive() && n.State != member.NeverUp && n.Node != c.self {
			all = append(all, departure{life{n.Node, n.Incarnation}, n.Cause, true})
		}
	}
	return all
}

// cleanUpHere has this daemon clean up after the nodes that left, one after the other, until ctx ends.
func (c *Cluster) cleanUpHere(ctx context.Context) {
	for {
		queue, err := c.gone.queue.Wait(ctx, func(q []departure) bool { return len(q) > 0 })
		if err != nil {
			return
		}
		rejoined := queue[0].repeated && c.members.Load().Get(queue[0].node).State.Alive()
		if c.cfg.OnGone != nil && !rejoined {
			if err := c.cfg.OnGone(ctx, queue[0].node, queue[0].cause); err != nil {
				c.log.Warn("clean up after a node; it stays in KCLEANUP until then", "node", queue[0].node, "err", err)
				pause(ctx, retryPause)
				continue
			}
		}
		c.gone.done()
	}
}

// serveCleaned answers when this daemon has cleaned up after a life.
func (c *Cluster) serveCleaned(ctx context.Context, r *clusterpb.CleanedRequest) (*clusterpb.CleanedReply, error) {
	return &clusterpb.CleanedReply{}, c.awaitCleaned(ctx,
		life{id.Node(r.GetNode()), id.Incarnation(r.GetIncarnation())}, id.Epoch(r.GetEpoch()))
}

// awaitCleaned waits until this daemon has cleaned up after a life that was over in the epoch since.
func (c *Cluster) awaitCleaned(ctx context.Context, l life, since id.Epoch) error {
	if _, err := c.members.Wait(ctx, func(v *member.View) bool { return v.Epoch >= since }); err != nil {
		return err
	}
	if own := c.members.Load().Get(c.self); own.State.Alive() && own.Incarnation == c.inc { // else nothing is left
		if _, err := c.current.Wait(ctx, func(is bool) bool { return is }); err != nil {
			return err
		}
	}
	if err := c.run(ctx, func() {}); err != nil { // the loop publishes the view first
		return err
	}
	_, err := c.gone.queue.Wait(ctx, func(q []departure) bool {
		return !slices.ContainsFunc(q, func(d departure) bool { return d.life == l })
	})
	return err
}

// allCleaned waits until every node has cleaned up after the dead one; the error names those that have not.
func (c *Cluster) allCleaned(ctx context.Context, dead member.Node) error {
	l := life{dead.Node, dead.Incarnation}
	ctx, cancel := context.WithTimeout(ctx, cleanTime)
	defer cancel()
	errs := make(chan error)
	asked := 0
	for _, n := range c.members.Load().Nodes {
		if !n.State.Alive() {
			continue
		}
		asked++
		go func() {
			if n.Node == c.self {
				errs <- c.awaitCleaned(ctx, l, dead.Since)
				return
			}
			err := c.transport.Call(ctx, n.Node, cleanedMethod,
				&clusterpb.CleanedRequest{Node: uint32(l.node), Incarnation: uint64(l.inc),
					Epoch: uint64(dead.Since)}, &clusterpb.CleanedReply{})
			if errno.KindOf(err) == errno.NotFound { // an earlier version, which did it before it told the view
				err = nil
			}
			if err != nil {
				err = fmt.Errorf("node %d: %w", n.Node, err)
			}
			errs <- err
		}()
	}
	var all []error
	for range asked {
		all = append(all, <-errs)
	}
	return errors.Join(all...)
}
