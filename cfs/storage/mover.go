package storage

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// targetTimeout is how long a disk stays unmounted for a live target, whose daemon may be restarting.
const targetTimeout = 8 * time.Second

// moverHost performs the I/O of a mover. Any call may be repeated, or interrupted by a crash.
type moverHost interface {
	// write replaces a disk's registry entry if it still equals was. A failed write may still take effect later,
	// unless another write commits first.
	write(ctx context.Context, was, now api.MountInfo) error
	alive(n id.Node) bool
	// serves reports whether this node has mounted the disk and added it to the cfs daemon's plan.
	serves(info api.MountInfo) bool
	// find returns the disk's device. If unused is set, it must not be mounted on this machine.
	find(ctx context.Context, info api.MountInfo, unused bool) (device string, err error)
	// serve mounts the disk and starts its server.
	serve(ctx context.Context, info api.MountInfo, device string) error
	// release undoes serve. On success, the disk is certainly not mounted on this machine.
	release(ctx context.Context, info api.MountInfo) error

	// servers returns the nodes that may take over the disk, in order. It is empty without a [[storage]] table.
	servers(info api.MountInfo) []id.Node
	// describe returns what another node needs to mount a disk that this node serves.
	describe(ctx context.Context, info api.MountInfo) (api.SharedDisk, error)
	// hasUnregisteredPath reports whether a reserved disk that this node serves has gained a path; see pathWatch.
	hasUnregisteredPath(info api.MountInfo) bool
	// The remaining methods call the disk's backend.
	hasData(info api.MountInfo, n id.Node) bool
	claim(ctx context.Context, info api.MountInfo) error
	fence(ctx context.Context, info api.MountInfo, device string) error
}

// mover is one node's state machine for moves. Three rules prevent two machines from mounting the same disk:
//
//   - A node mounts a disk only right after it has written a registry entry that names it as the server. That write
//     also invalidates any earlier write of the node that is still in flight.
//   - The server gives a disk away, by MoveFree or back to the source, only right after release has succeeded,
//     unless the next server fences it.
//   - Another node takes a disk only in the MoveFree step, or by fencing the server (takeover.go).
//
// The progress of a move is in the registry, so a restarted daemon resumes it. A mover is not safe for concurrent use.
type mover struct {
	self id.Node
	host moverHost
	now  func() time.Time

	freeSince     map[string]time.Time // by disk name: when it was first seen waiting for its target
	orphanedSince map[string]time.Time // by disk name: when its server was first seen dead

	failures map[string]failure
	offers   map[string]offer
}

func newMover(self id.Node, host moverHost, now func() time.Time) *mover {
	return &mover{self: self, host: host, now: now,
		freeSince: map[string]time.Time{}, orphanedSince: map[string]time.Time{},
		failures: map[string]failure{}, offers: map[string]offer{}}
}

// step performs this node's next action for a disk.
func (m *mover) step(ctx context.Context, info api.MountInfo) error {
	move := info.Move
	if move.Step != api.MoveFree {
		delete(m.freeSince, info.Source)
	}
	switch {
	case info.Shared.Reserved() && m.shouldTakeOver(info):
		return m.takeOver(ctx, info)
	case move.Step == api.MoveFree && move.To == m.self:
		return m.take(ctx, info)
	case info.Node != m.self && m.host.serves(info): // another node took the disk by force
		return m.host.release(ctx, info)
	case info.Node != m.self:
		return nil
	case move.Step == api.MoveAsked:
		return m.give(ctx, info)
	case move.Step == api.MoveFree:
		return m.await(ctx, info)
	case move.Step == api.MoveTaken:
		return m.take(ctx, info)
	case m.host.serves(info):
		return m.enableTakeover(ctx, info)
	case info.Shared.UUID == "": // the disk is being mounted or unmounted
		return nil
	}
	device, err := m.host.find(ctx, info, false)
	if err == nil {
		err = m.host.write(ctx, info, info)
	}
	if err != nil {
		return err
	}
	return m.host.serve(ctx, info, device)
}

// give releases a disk for the target.
func (m *mover) give(ctx context.Context, info api.MountInfo) error {
	if err := m.host.release(ctx, info); err != nil {
		return m.fail(ctx, info, err)
	}
	next := info
	next.Move.Step = api.MoveFree
	return m.host.write(ctx, info, next)
}

// await takes a disk back if the target dies or does not take it in time.
func (m *mover) await(ctx context.Context, info api.MountInfo) error {
	since, ok := m.freeSince[info.Source]
	if !ok {
		since = m.now()
		m.freeSince[info.Source] = since
	}
	if m.host.alive(info.Move.To) && m.now().Sub(since) < targetTimeout {
		return nil
	}
	return m.fail(ctx, info, fmt.Errorf("node %d has not taken the disk", info.Move.To))
}

// take serves a disk on the target, or returns it to the source after an error.
func (m *mover) take(ctx context.Context, info api.MountInfo) error {
	free := info.Move.Step == api.MoveFree
	device, err := m.host.find(ctx, info, free)
	if err != nil && free {
		return m.fail(ctx, info, err)
	}
	if err == nil {
		next := info
		next.Node, next.Move.Step = m.self, api.MoveTaken
		if err := m.host.write(ctx, info, next); err != nil {
			return err
		}
		info = next
		if err = m.host.serve(ctx, info, device); err == nil {
			next.Move.Step = ""
			return m.host.write(ctx, info, next)
		}
	}
	if releaseErr := m.host.release(ctx, info); releaseErr != nil {
		return errors.Join(err, releaseErr)
	}
	return m.fail(ctx, info, err)
}

// fail aborts a move and makes the source the server again.
func (m *mover) fail(ctx context.Context, info api.MountInfo, why error) error {
	if ctx.Err() != nil { // the next daemon decides
		return why
	}
	next := info
	next.Node, next.Move.Step = info.Move.From, ""
	next.Move.Error = fmt.Sprintf("node %d: %.300s", m.self, strings.ReplaceAll(why.Error(), "\n", "; "))
	return m.host.write(ctx, info, next)
}
