package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ssi/cfs/drbd"
	"ssi/internal/api"
	"ssi/internal/id"
)

const (
	// againTime is the pause after a disk or a peer was refused.
	againTime = 10 * time.Second
	// progressTime is that between two writes of how far a resync has come.
	progressTime = 2 * time.Second
	// resendDelay is how long the target of a finished resync waits for the primary to record the end.
	resendDelay = 2 * time.Second
)

// Record is what the registry has of a mirror at one moment; the zero value if there is none.
type Record struct {
	api.Mirror
	Revision uint64      // of that
	Table    api.Storage // the zero value if ssi.toml has it no more
	Served   bool        // its file system has a server, which calls Take and Yield
}

// Machine is what a Leg acts on. Each action may fail, and be cut short by a death.
type Machine interface {
	Now() time.Time
	Random() uint64
	Alive(n id.Node) bool
	// Read is no older than the last Write that has succeeded, also of an earlier daemon.
	Read() (Record, error)
	// Write stores a record if that of its Revision is still there. After an error it may happen all the same, unless
	// another write comes first.
	Write(ctx context.Context, r Record) (revision uint64, err error)

	// Mark returns what SetMark has stored since the machine booted.
	Mark() Mark
	SetMark(mark Mark) error

	// Examine fails for a disk that is Empty and not blank, too.
	Examine(disk string) (drbd.Disk, error)
	Connect(ctx context.Context, peer id.Node) error
	// Depose ends the use of a primary, of whose pending writes nobody hears any more.
	Depose(ctx context.Context, dir string) error
	// Mute disconnects the clients of this node's server, if it has one, without waiting for the disk.
	Mute(ctx context.Context) error
	// Stalled reports whether the disk has completed none of its requests for several seconds.
	Stalled() bool
	// Drain succeeds once the disk has no requests in flight.
	Drain(ctx context.Context) error

	// The others are those of drbd.Device.
	State() (drbd.State, error)
	Generation(ctx context.Context) (uint64, error)
	Create(ctx context.Context, disk string, id uint64) error
	Up(ctx context.Context, disk string, size int64, trusted bool) error
	Down(ctx context.Context) error
	Disconnect(ctx context.Context) error
	ResendState(ctx context.Context) error
	Promote(ctx context.Context) error
	PromoteAlone(ctx context.Context) error
	Demote(ctx context.Context) error
	Resume(ctx context.Context) error
}

// Leg is the part of one node in one mirror.
type Leg struct {
	self id.Node
	m    Machine

	// What look has seen. own and peer point into record.
	record    Record
	own, peer *api.MirrorLeg
	state     drbd.State

	connects bool  // the kernel was told to
	refusal  error // why it waits
	until    time.Time
	told     time.Time // of the progress
	resendAt time.Time // see confirmResync; zero unless the leg is in sync but recorded as outdated
}

// New makes one.
func New(self id.Node, m Machine) *Leg { return &Leg{self: self, m: m} }

// First is the record of a table that has none.
func First(table api.Storage, minor int) api.Mirror {
	m := api.Mirror{Dir: table.Dir, Minor: minor, Primary: table.Servers[0], Outdated: table.Servers[1]}
	for i := range m.Legs {
		m.Legs[i] = api.MirrorLeg{Node: table.Servers[i], Device: table.Devices[i]}
	}
	return m
}

// look reads the record, and after it the kernel. It fails while the disk is stalled.
func (l *Leg) look(ctx context.Context) (err error) {
	if l.record, err = l.m.Read(); err != nil {
		return err
	}
	l.own, l.peer = l.record.Of(l.self)
	if l.state, err = l.m.State(); err != nil {
		return err
	}
	return l.checkDisk(ctx)
}

// refuse begins a pause.
func (l *Leg) refuse(why error) error {
	l.refusal, l.until = why, l.m.Now().Add(againTime)
	return why
}

func (l *Leg) waits() bool { return l.m.Now().Before(l.until) }

// Step does what is to be done next. It is called whenever the record, the kernel or the membership may have changed.
func (l *Leg) Step(ctx context.Context) error {
	if err := l.look(ctx); err != nil {
		return err
	}
	r, s := &l.record, l.state
	if !s.InSync() || r.Outdated != l.self {
		l.resendAt = time.Time{}
	}
	switch {
	case s.IsUp() && (l.own == nil || l.own.ID == 0): // it was replaced
		return l.down(ctx)
	case l.own == nil:
		return nil
	case !s.IsUp() && l.waits():
		return l.refusal
	case !s.IsUp():
		return l.up(ctx, false)
	case s.Detached():
		return l.detached(ctx)
	case s.Primary && r.Primary != l.self:
		return l.down(ctx)
	case l.abandoned(): // the disk responds again
		l.own.Failed = false
		return l.write(ctx)
	case s.Connection != drbd.StandAlone && !l.m.Alive(l.peer.Node):
		return l.disconnect(ctx)
	case s.ResyncPaused:
		return l.m.ResendState(ctx)
	case r.Outdated == l.self && s.InSync():
		return l.confirmResync(ctx)
	case r.Outdated == l.self:
		return l.follow(ctx)
	case !r.Served && !s.Primary && (r.Primary == l.self || !l.peerServes()): // for mkfs and mount
		return l.promote(ctx, false)
	case r.Primary == l.self:
		return l.lead(ctx)
	}
	return nil
}

// peerServes reports whether the peer can.
func (l *Leg) peerServes() bool { return l.m.Alive(l.peer.Node) && l.record.Good(l.peer.Node) }

// detached is the step of a leg whose disk has failed. A primary goes on by that of its peer, until that takes over.
func (l *Leg) detached(ctx context.Context) error {
	why := l.refuse(fmt.Errorf("%s has failed; see `dmesg`", l.own.Device))
	r, usesPeer := &l.record, l.state.Primary && l.state.PeerDisk == drbd.UpToDate
	// The record may still name the peer, whose resync has just ended.
	if r.Outdated == 0 || usesPeer && r.Primary == l.self && l.m.Mark() != OwnOutdated {
		r.Outdated, r.Resync = l.self, 0
		return errors.Join(why, l.write(ctx))
	} else if usesPeer {
		return why
	}
	return errors.Join(why, l.down(ctx))
}

// confirmResync is the step of an outdated leg whose resync has finished. The primary's kernel can miss that.
func (l *Leg) confirmResync(ctx context.Context) error {
	now, due := l.m.Now(), l.resendAt
	if now.Before(due) {
		return nil
	}
	if l.resendAt = now.Add(resendDelay); due.IsZero() {
		return nil
	}
	return l.m.ResendState(ctx)
}

// follow is the step of an outdated leg. It connects as it comes up, when its disk was just examined.
func (l *Leg) follow(ctx context.Context) error {
	if l.state.Connection != drbd.StandAlone || !l.m.Alive(l.peer.Node) {
		return nil
	}
	return errors.Join(l.refused(), l.down(ctx))
}

// refused says so if a device is StandAlone that was told to connect.
func (l *Leg) refused() error {
	if !l.connects {
		return nil
	}
	l.connects = false
	return l.refuse(fmt.Errorf("DRBD cannot connect the legs (see `dmesg`); if their data differ, run `wipefs -a` "+
		"on the disk of node %d to force a full resync", l.record.Outdated))
}

// lead is the step of the node that the record calls the primary.
func (l *Leg) lead(ctx context.Context) error {
	r, s := &l.record, l.state
	place := slices.Index(r.Table.Servers, l.self)
	switch {
	case s.Primary && (s.Suspended || r.Outdated == 0 && s.PeerDisk != drbd.UpToDate):
		return l.goAlone(ctx, false)
	case s.Primary && s.InSync() && !identical(s): // the peer has missed a write
		return l.goAlone(ctx, false)
	case s.Primary && l.peer.Failed && s.Connection != drbd.StandAlone: // see Abandon
		return l.goAlone(ctx, false)
	case place >= 0 && r.Table.Servers[1-place] != l.peer.Node:
		*l.peer = First(r.Table, r.Minor).Legs[1-place]
		return l.goAlone(ctx, false)
	case r.Outdated == 0:
		return nil
	case s.InSync():
		return l.recordInSync(ctx)
	case s.Primary && l.m.Mark() != PeerOutdated: // the peer or an earlier daemon wrote the record
		return l.writeGeneration(ctx)
	case s.Connection != drbd.StandAlone:
		return l.writeProgress(ctx)
	case !s.Primary: // or DRBD might copy the other way
		return l.goAlone(ctx, false)
	case l.refused() != nil || l.waits():
		return l.refusal
	case !l.m.Alive(l.peer.Node) || l.peer.ID == 0 || l.peer.Failed:
		return l.writeProgress(ctx)
	}
	if err := l.writeGeneration(ctx); err != nil { // a resync pushes the earlier one out of the metadata
		return err
	}
	return l.connect(ctx)
}

func (l *Leg) writeGeneration(ctx context.Context) (err error) {
	if l.record.Generation, err = l.m.Generation(ctx); err != nil {
		return err
	}
	return l.write(ctx)
}

func (l *Leg) writeProgress(ctx context.Context) error {
	percent := 0
	if l.state.Connection == drbd.SyncSource {
		percent = min(max(100-int(l.state.OutOfSync/(l.record.Size/100)), 1), 99)
	}
	if percent == l.record.Resync || l.m.Now().Sub(l.told) < progressTime {
		return nil
	}
	l.record.Resync, l.told = percent, l.m.Now()
	return l.write(ctx)
}

func (l *Leg) connect(ctx context.Context) error {
	if err := l.m.Connect(ctx, l.peer.Node); err != nil {
		return l.refuse(err)
	}
	l.connects = true
	return nil
}

func (l *Leg) disconnect(ctx context.Context) error {
	l.connects = false
	return l.m.Disconnect(ctx)
}

func (l *Leg) down(ctx context.Context) error {
	l.connects = false
	if l.state.Primary {
		if err := l.m.Depose(ctx, l.record.Dir); err != nil {
			return err
		}
	}
	return l.m.Down(ctx)
}
