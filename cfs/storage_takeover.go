package cfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

const (
	// heirTime is how long a node leaves the disk of a dead server to each one that comes before it.
	heirTime = 3 * time.Second
	// retakeTime is the pause after a disk has failed a node.
	retakeTime = 10 * time.Second
)

// setback is what is wrong with a disk, and until when it is not tried again.
type setback struct {
	error
	until time.Time
}

// setBack notes one.
func (m *mover) setBack(info api.MountInfo, format string, err error) error {
	m.setbacks[info.Source] = setback{fmt.Errorf(format, err), m.now().Add(retakeTime)}
	return m.setbacks[info.Source]
}

// waits is the last one, if it is too early to try again.
func (m *mover) waits(info api.MountInfo) error {
	if s := m.setbacks[info.Source]; m.now().Before(s.until) {
		return s
	}
	delete(m.setbacks, info.Source)
	return nil
}

// protect reserves a disk that this node serves, if others are to take it over.
func (m *mover) protect(ctx context.Context, info api.MountInfo) (err error) {
	const refusal = "no other node can take it over: %w"
	if info.Shared.Reserved() || len(m.site.servers(info)) == 0 {
		return nil
	} else if err := m.waits(info); err != nil {
		return err
	}
	next := info
	if next.Shared, err = m.site.describe(ctx, info); err != nil {
		return m.setBack(info, refusal, err)
	}
	next.Shared.Tenure, next.Shared.Since = 1, 1
	if err := m.site.write(ctx, info, info); err != nil {
		return err
	}
	if err := m.site.claim(ctx, next); err != nil {
		return m.setBack(info, refusal, err)
	}
	return m.site.write(ctx, info, next)
}

// isHeir reports whether it is this node's turn to begin a tenure.
func (m *mover) isHeir(info api.MountInfo) bool {
	unfit := func(n id.Node) bool { return n != m.self && (!m.site.alive(n) || !m.site.holds(info, n)) }
	dead := unfit(info.Node)
	if !dead && info.Move.Step != api.MoveTaken { // an attempt that fails does not set the others back
		delete(m.lost, info.Source)
	}
	switch {
	case m.isTarget(info):
		return true
	case info.Node == m.self && info.Move.Step == "":
		return info.Shared.Since != info.Shared.Tenure || !m.site.serves(info)
	case !dead:
		return false
	}
	if _, known := m.lost[info.Source]; !known {
		m.lost[info.Source] = m.now()
	}
	rank := slices.Index(slices.DeleteFunc(slices.Clone(m.site.servers(info)), unfit), m.self)
	return rank >= 0 && m.now().Sub(m.lost[info.Source]) >= time.Duration(rank)*heirTime
}

// offer is how often a server has tried to pass a disk on, and when it may again.
type offer struct {
	count int
	next  time.Time
}

// passOn has a server that cannot mount its disk offer it to the others in turn: they wait while it is alive.
func (m *mover) passOn(ctx context.Context, info api.MountInfo) error {
	last := m.offers[info.Source]
	heirs := slices.DeleteFunc(slices.Clone(m.site.servers(info)), func(n id.Node) bool {
		return n == m.self || !m.site.alive(n) || !m.site.holds(info, n)
	})
	if info.Node != m.self || len(heirs) == 0 || m.now().Before(last.next) {
		return nil
	}
	m.offers[info.Source] = offer{last.count + 1, m.now().Add(heirTime)}
	next := info
	next.Move = api.DiskMove{From: m.self, To: heirs[last.count%len(heirs)], Step: api.MoveFree}
	return m.site.write(ctx, info, next)
}

// isTarget reports whether a move waits for this node to mount.
func (m *mover) isTarget(info api.MountInfo) bool {
	return info.Move.To == m.self && (info.Move.Step == api.MoveFree || info.Move.Step == api.MoveTaken)
}

// takeOver begins a tenure. If that fails, the former server is the server again, and has to begin one, too.
func (m *mover) takeOver(ctx context.Context, info api.MountInfo) error {
	const refusal = "this node cannot take it over: %w"
	next := info
	if !m.isTarget(info) {
		if err := m.waits(info); err != nil {
			return errors.Join(err, m.passOn(ctx, info))
		}
		next.Move = api.DiskMove{From: info.Node, To: m.self}
	}
	next.Node, next.Move.Step = m.self, api.MoveTaken
	next.Shared.Tenure++
	var device string
	err := m.site.release(ctx, info) // of an earlier tenure
	if err == nil {
		device, err = m.site.find(ctx, next, true)
	}
	if err != nil && m.isTarget(info) {
		return m.fail(ctx, info, err)
	} else if err != nil {
		return m.setBack(info, refusal, err)
	}
	if err := m.site.write(ctx, info, next); err != nil {
		return err
	}
	if err = m.site.fence(ctx, next, device); err == nil {
		err = m.site.serve(ctx, next, device)
	}
	if err != nil {
		return errors.Join(m.setBack(info, refusal, err), m.site.release(ctx, next), m.fail(ctx, next, err))
	}
	done := next
	done.Move.Step, done.Shared.Since = "", next.Shared.Tenure
	return m.site.write(ctx, next, done)
}
