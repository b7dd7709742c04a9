package mirror

import (
	"context"
	"errors"
	"fmt"

	"ssi/cfs/drbd"
)

// Check says why this node cannot become the primary. force accepts a stale leg, unless the peer can serve.
func (l *Leg) Check(ctx context.Context, force bool) error {
	_, err := l.prepare(ctx, force, false)
	return err
}

// Take makes it the primary for a tenure, unless a later one has begun; the first begins anew. From then on the peer
// has nothing acknowledged.
func (l *Leg) Take(ctx context.Context, tenure uint32, force bool) error {
	force, err := l.prepare(ctx, force, true)
	if err != nil {
		return err
	} else if tenure > 1 && tenure < l.record.Tenure {
		return fmt.Errorf("node %d has already taken over the mirror", l.record.Primary)
	}
	l.record.Tenure = tenure
	return l.promote(ctx, force)
}

// Yield lets the peer take it and stay in sync. Nobody has the device open.
func (l *Leg) Yield(ctx context.Context) error {
	if err := l.look(ctx); err != nil || !l.state.Primary {
		return err
	}
	return l.m.Demote(ctx)
}

// prepare brings up a leg that may be promoted, and reports whether that is by force. A stale one comes up only if it
// is taken right then.
func (l *Leg) prepare(ctx context.Context, force, takes bool) (forced bool, err error) {
	if err := l.look(ctx); err != nil {
		return false, err
	} else if l.own == nil {
		return false, errors.New("the node has no leg of the mirror")
	}
	r, s := &l.record, l.state
	force = force && r.Generation != 0 && !r.Good(l.self) && !l.peerServes()
	switch {
	case force && !takes:
		return true, nil
	case r.Outdated == l.self && l.peerServes():
		return false, fmt.Errorf("the node's leg is not in sync: %s", r.Health())
	case r.Outdated == l.self && !force:
		return false, fmt.Errorf("the node's leg is outdated, so programs wait for the leg on node %d; %s",
			l.peer.Node, l.lastResort())
	case s.Detached():
		return false, l.detached(ctx)
	case s.IsUp() && !force:
		return false, nil
	case s.IsUp():
		err = l.down(ctx)
	}
	if err == nil {
		err = l.up(ctx, force)
	}
	if err == nil {
		l.state, err = l.m.State()
	}
	return force, err
}

// promote makes a leg that is up the primary, with its peer if it can.
func (l *Leg) promote(ctx context.Context, force bool) error {
	r, s := &l.record, l.state
	if s.Primary && r.Primary == l.self && r.Generation != 0 {
		return l.write(ctx)
	} else if !s.InSync() || s.PeerPrimary || l.peer.Failed || !l.m.Alive(l.peer.Node) {
		return l.goAlone(ctx, force)
	}
	r.Primary = l.self
	if err := l.write(ctx); err != nil {
		return err
	}
	if l.m.Promote(ctx) != nil { // the peer has just gone
		return l.goAlone(ctx, force)
	}
	return nil
}

// goAlone outdates the peer, and then has this leg write without it.
func (l *Leg) goAlone(ctx context.Context, force bool) error {
	if err := l.disconnect(ctx); err != nil { // so the state stays as it is
		return err
	}
	r := &l.record
	s, err := l.m.State()
	if err != nil {
		return err
	}
	if s.Disk != drbd.UpToDate && r.Generation != 0 && !force {
		return l.fail(ctx, fmt.Errorf("DRBD reports that %s is not up to date; %s", l.own.Device, l.lastResort()))
	}
	r.Primary, r.Outdated, r.Resync = l.self, l.peer.Node, 0
	if err = l.write(ctx); err == nil && !s.Primary {
		err = l.m.PromoteAlone(ctx)
	}
	if err == nil && s.Suspended {
		err = l.m.Resume(ctx)
	}
	if err != nil {
		return err
	}
	return l.writeGeneration(ctx)
}
