package mirror

import (
	"context"
	"errors"

	"ssi/cfs/drbd"
	"ssi/internal/id"
)

// ErrStalled is returned by a Leg that waits for its disk.
var ErrStalled = errors.New("the disk does not respond")

// Abandon marks the leg of self as failed because its disk hangs, which asks the peer to continue alone. It does not
// use DRBD, and may run concurrently with the node's Leg, which may be blocked on the disk.
func Abandon(ctx context.Context, self id.Node, m Machine) error {
	r, err := m.Read()
	own, peer := r.Of(self)
	if err != nil || own == nil || own.Failed {
		return err
	}
	if !m.Alive(peer.Node) || !r.Good(peer.Node) {
		return errors.New("programs wait, because the other leg cannot serve")
	}
	if err := m.Mute(ctx); err != nil { // the server could still answer from its cache
		return err
	}
	own.Failed = true
	_, err = m.Write(ctx, r)
	return err
}

// checkDisk returns an error if a DRBD command might block on the disk.
func (l *Leg) checkDisk(ctx context.Context) error {
	if l.m.Stalled() {
		return ErrStalled
	}
	if l.abandoned() { // a restarted daemon has yet to notice the stall
		return l.m.Drain(ctx)
	}
	return nil
}

// abandoned reports whether the leg is marked as failed although DRBD can use its disk.
func (l *Leg) abandoned() bool {
	return l.own != nil && l.own.Failed && l.state.IsUp() && !l.state.Detached() &&
		(l.state.Disk == drbd.UpToDate || l.record.Outdated == l.self)
}
