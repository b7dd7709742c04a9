package cfs

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// takeTime is how long a disk waits unmounted for a target that is alive, as one whose daemon starts anew.
const takeTime = 8 * time.Second

// site is what a mover acts on. Each action may be repeated, and be cut short by a death.
type site interface {
	// write replaces what the registry has of a disk, if that is still was. After an error it may happen all the same,
	// unless another write comes first.
	write(ctx context.Context, was, now api.MountInfo) error
	alive(n id.Node) bool
	// serves reports whether this node has the disk, and has told its role so.
	serves(info api.MountInfo) bool
	// find is the device of the disk; with unused, only if this machine does not have it mounted.
	find(ctx context.Context, info api.MountInfo, unused bool) (device string, err error)
	// serve mounts it, and starts its server.
	serve(ctx context.Context, info api.MountInfo, device string) error
	// release undoes that. Without an error this machine is known not to have it mounted.
	release(ctx context.Context, info api.MountInfo) error

	// servers is who may take a disk over, in order; none if it has no [[storage]].
	servers(info api.MountInfo) []id.Node
	// describe says how another node mounts a disk that this one serves.
	describe(ctx context.Context, info api.MountInfo) (api.SharedDisk, error)
	// The others are those of its storage.
	holds(info api.MountInfo, n id.Node) bool
	claim(ctx context.Context, info api.MountInfo) error
	fence(ctx context.Context, info api.MountInfo, device string) error
}

// mover is one node's part in the moves of disks. Three rules keep two machines from mounting one:
//
//   - A node mounts only right after a write of its own that names it as the server. That write also defeats any
//     earlier one of its that is still on its way.
//   - The server gives the disk away, by MoveFree or to the former server, only right after release has succeeded.
//   - Another node takes it only from MoveFree, or by the fence of its storage (takeover.go).
//
// All state is in the registry, so the next daemon goes on. One goroutine uses it.
type mover struct {
	self id.Node
	site site
	now  func() time.Time

	free map[string]time.Time // since when disks are known to wait for their targets, by their names
	lost map[string]time.Time // and to have a server that is dead

	setbacks map[string]setback
	offers   map[string]offer
}

func newMover(self id.Node, s site, now func() time.Time) *mover {
	return &mover{self: self, site: s, now: now, free: map[string]time.Time{}, lost: map[string]time.Time{},
		setbacks: map[string]setback{}, offers: map[string]offer{}}
}

// step does what is this node's to do next about a shared disk.
func (m *mover) step(ctx context.Context, info api.MountInfo) error {
	move := info.Move
	if move.Step != api.MoveFree {
		delete(m.free, info.Source)
	}
	switch {
	case info.Shared.Reserved() && m.isHeir(info):
		return m.takeOver(ctx, info)
	case move.Step == api.MoveFree && move.To == m.self:
		return m.take(ctx, info)
	case info.Node != m.self && m.site.serves(info): // it was taken by force
		return m.site.release(ctx, info)
	case info.Node != m.self:
		return nil
	case move.Step == api.MoveAsked:
		return m.give(ctx, info)
	case move.Step == api.MoveFree:
		return m.await(ctx, info)
	case move.Step == api.MoveTaken:
		return m.take(ctx, info)
	case m.site.serves(info):
		return m.protect(ctx, info)
	case info.Shared.UUID == "": // it is being mounted, or unmounted
		return nil
	}
	device, err := m.site.find(ctx, info, false)
	if err == nil {
		err = m.site.write(ctx, info, info)
	}
	if err != nil {
		return err
	}
	return m.site.serve(ctx, info, device)
}

// give lets go of a disk for the target.
func (m *mover) give(ctx context.Context, info api.MountInfo) error {
	if err := m.site.release(ctx, info); err != nil {
		return m.fail(ctx, info, err)
	}
	next := info
	next.Move.Step = api.MoveFree
	return m.site.write(ctx, info, next)
}

// await takes a disk back that the target does not take.
func (m *mover) await(ctx context.Context, info api.MountInfo) error {
	since, ok := m.free[info.Source]
	if !ok {
		since = m.now()
		m.free[info.Source] = since
	}
	if m.site.alive(info.Move.To) && m.now().Sub(since) < takeTime {
		return nil
	}
	return m.fail(ctx, info, fmt.Errorf("node %d has not taken the disk", info.Move.To))
}

// take has the target serve a disk, or give it back.
func (m *mover) take(ctx context.Context, info api.MountInfo) error {
	free := info.Move.Step == api.MoveFree
	device, err := m.site.find(ctx, info, free)
	if err != nil && free {
		return m.fail(ctx, info, err)
	}
	if err == nil {
		next := info
		next.Node, next.Move.Step = m.self, api.MoveTaken
		if err := m.site.write(ctx, info, next); err != nil {
			return err
		}
		info = next
		if err = m.site.serve(ctx, info, device); err == nil {
			next.Move.Step = ""
			return m.site.write(ctx, info, next)
		}
	}
	if kept := m.site.release(ctx, info); kept != nil {
		return errors.Join(err, kept)
	}
	return m.fail(ctx, info, err)
}

// fail ends a move: its first node is the server.
func (m *mover) fail(ctx context.Context, info api.MountInfo, why error) error {
	if ctx.Err() != nil { // the next daemon decides
		return why
	}
	next := info
	next.Node, next.Move.Step = info.Move.From, ""
	next.Move.Error = fmt.Sprintf("node %d: %.300s", m.self, strings.ReplaceAll(why.Error(), "\n", "; "))
	return m.site.write(ctx, info, next)
}
