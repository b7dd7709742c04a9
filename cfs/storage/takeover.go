package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/id"
)

// This file extends mover to disks with a backend. The registry allocates the fencing epochs, and the backend decides
// which node can write. A node registers with the backend only right after its own registry write, and only while it
// does not have the disk mounted. The first epoch is an exception: no other can start before the node's next write.

const (
	// successorDelay is how long a node waits for each candidate ahead of it before it takes over from a dead server.
	successorDelay = 3 * time.Second
	// retryDelay is the delay after this node has failed to reserve or take over a disk.
	retryDelay = 10 * time.Second
	// maxClaimants limits api.SharedDisk.Claimants while every takeover fails.
	maxClaimants = 64
)

// failure is an error with a disk, and the earliest time for a retry.
type failure struct {
	error
	until time.Time
}

// recordFailure records and returns a failure.
func (m *mover) recordFailure(info api.MountInfo, format string, err error) error {
	m.failures[info.Source] = failure{fmt.Errorf(format, err), m.now().Add(retryDelay)}
	return m.failures[info.Source]
}

// recentFailure returns the last failure if it is too early to retry, and nil otherwise.
func (m *mover) recentFailure(info api.MountInfo) error {
	if s := m.failures[info.Source]; m.now().Before(s.until) {
		return s
	}
	delete(m.failures, info.Source)
	return nil
}

// enableTakeover starts the first epoch of a disk that this node serves, if its table lists servers.
func (m *mover) enableTakeover(ctx context.Context, info api.MountInfo) (err error) {
	const format = "no other node can take it over: %w"
	if info.Shared.Reserved() || len(m.host.servers(info)) == 0 {
		return nil
	} else if err := m.recentFailure(info); err != nil {
		return err
	}
	next := info
	if next.Shared, err = m.host.describe(ctx, info); err != nil {
		return m.recordFailure(info, format, err)
	}
	next.Shared.Tenure, next.Shared.Since = 1, 1
	if err := m.host.write(ctx, info, info); err != nil {
		return err
	}
	if err := m.host.claim(ctx, next); err != nil {
		return m.recordFailure(info, format, err)
	}
	return m.host.write(ctx, info, next)
}

// shouldTakeOver reports whether it is this node's turn to start an epoch.
func (m *mover) shouldTakeOver(info api.MountInfo) bool {
	unfit := func(n id.Node) bool { return n != m.self && (!m.host.alive(n) || !m.host.hasData(info, n)) }
	dead := unfit(info.Node)
	if !dead && info.Move.Step != api.MoveTaken { // a failing attempt must not restart the other nodes' delays
		delete(m.orphanedSince, info.Source)
	}
	switch {
	case m.isTarget(info):
		return true
	case info.Node == m.self && info.Move.Step == "":
		return info.Shared.Since != info.Shared.Tenure || !m.host.serves(info) || m.host.hasUnregisteredPath(info)
	case !dead:
		return false
	}
	if _, known := m.orphanedSince[info.Source]; !known {
		m.orphanedSince[info.Source] = m.now()
	}
	rank := slices.Index(slices.DeleteFunc(slices.Clone(m.host.servers(info)), unfit), m.self)
	return rank >= 0 && m.now().Sub(m.orphanedSince[info.Source]) >= time.Duration(rank)*successorDelay
}

// offer records how often a server has offered a disk to other nodes, and when it may do so again.
type offer struct {
	count int
	next  time.Time
}

// passOn offers a disk that its server cannot mount to the other nodes in turn. They never take a disk from a live
// server by themselves.
func (m *mover) passOn(ctx context.Context, info api.MountInfo) error {
	last := m.offers[info.Source]
	successors := successorsOf(m.self, m.host, info)
	if info.Node != m.self || len(successors) == 0 || m.now().Before(last.next) {
		return nil
	}
	m.offers[info.Source] = offer{last.count + 1, m.now().Add(successorDelay)}
	next := info
	next.Move = api.DiskMove{From: m.self, To: successors[last.count%len(successors)], Step: api.MoveFree}
	return m.host.write(ctx, info, next)
}

// stepBlocked passes on a reserved disk while another mover of this node is blocked on it. When that mover continues,
// it has been fenced like a node that was paused.
func (m *mover) stepBlocked(ctx context.Context, info api.MountInfo) error {
	if info.Node == m.self && info.Move.Step == api.MoveFree {
		return m.await(ctx, info)
	}
	delete(m.freeSince, info.Source)
	if info.Node == m.self && info.Move.Step == api.MoveAsked {
		next := info
		next.Move.Step = api.MoveFree
		return m.host.write(ctx, info, next)
	}
	if info.Node == m.self && info.Move.Step == api.MoveTaken && info.Move.From != m.self {
		return m.fail(ctx, info, errors.New(cfsd.StalledMessage))
	}
	return m.passOn(ctx, info)
}

// successorsOf returns the nodes that can take over a disk from self.
func successorsOf(self id.Node, host moverHost, info api.MountInfo) []id.Node {
	return slices.DeleteFunc(slices.Clone(host.servers(info)), func(n id.Node) bool {
		return n == self || !host.alive(n) || !host.hasData(info, n)
	})
}

// isTarget reports whether a move waits for this node to mount.
func (m *mover) isTarget(info api.MountInfo) bool {
	return info.Move.To == m.self && (info.Move.Step == api.MoveFree || info.Move.Step == api.MoveTaken)
}

// takeOver starts an epoch. If that fails, the disk returns to the previous server, which must then start a new epoch
// too.
func (m *mover) takeOver(ctx context.Context, info api.MountInfo) error {
	const format = "this node cannot take it over: %w"
	next := info
	if !m.isTarget(info) {
		if err := m.recentFailure(info); err != nil {
			return errors.Join(err, m.passOn(ctx, info))
		}
		next.Move = api.DiskMove{From: info.Node, To: m.self}
	}
	next.Node, next.Move.Step = m.self, api.MoveTaken
	next.Shared.Tenure++
	next.Shared.Claimants = addClaimant(info.Shared, next.Move.From, m.self)
	var device string
	err := m.host.release(ctx, info) // the disk may still be mounted from an earlier epoch
	if err == nil {
		device, err = m.host.find(ctx, next, true)
	}
	if err != nil && m.isTarget(info) {
		return m.fail(ctx, info, err)
	} else if err != nil {
		return m.recordFailure(info, format, err)
	}
	if err := m.host.write(ctx, info, next); err != nil {
		return err
	}
	if err = m.host.fence(ctx, next, device); err == nil {
		err = m.host.serve(ctx, next, device)
	}
	if err != nil {
		return errors.Join(m.recordFailure(info, format, err), m.host.release(ctx, next), m.fail(ctx, next, err))
	}
	done := next
	done.Move.Step, done.Shared.Since, done.Shared.Claimants = "", next.Shared.Tenure, ""
	return m.host.write(ctx, next, done)
}

// addClaimant returns the claimants of a disk after node n has begun the next epoch.
func addClaimant(disk api.SharedDisk, server, n id.Node) string {
	if disk.Since == disk.Tenure {
		disk.Claimants = server.String()
	}
	if count := len(strings.Fields(disk.Claimants)); count != int(disk.Tenure-disk.Since+1) || count == maxClaimants {
		return disk.Claimants
	}
	return disk.Claimants + " " + n.String()
}
