package vproc

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec"
)

// Special node arguments of the migrate and rfork system calls.
const (
	homeNode = 0
	bestNode = -1
)

// maxSignalRequests limits the queue of migrations requested by SIGMIGRATE.
const maxSignalRequests = 1536

// signalRequest is a migration requested by SIGMIGRATE.
type signalRequest struct {
	pid  id.PID
	node int // as for the migrate system call
	by   api.Peer
}

// migrations serves migration requests made by system call, signal or /proc. The migrate command uses
// api.ProcessMigrate.
type migrations struct{ *Space }

// handleSyscall serves migrate(int node) and rfork(int node). ETIMEDOUT means that an outage has kept the migration
// from starting; see watchOutage.
func (m migrations) handleSyscall(ctx context.Context, r *call.Request) call.Outcome {
	pid, tid := id.PID(r.Caller.PID), int(r.Caller.TID)
	to, ok := m.target(ctx, pid, int(r.Int(0)))
	var e unix.Errno
	switch {
	case !ok:
		e = unix.EINVAL
	case (to != m.cluster.Self() || r.Int(0) == bestNode) && m.rexec.OutageWithin(0):
		e = unix.ETIMEDOUT
	case r.Nr == call.Rfork:
		e = m.rexec.Fork(pid, tid, to)
	default:
		e = m.rexec.Migrate(pid, tid, to)
	}
	if e == unix.EHOSTDOWN && m.rexec.OutageWithin(migrate.OutageGrace) {
		e = unix.ETIMEDOUT
	}
	return call.Fail(e)
}

// target resolves a node argument.
func (m migrations) target(ctx context.Context, pid id.PID, node int) (id.Node, bool) {
	switch node {
	case homeNode:
		return pid.Home(), pid.Home() != 0
	case bestNode:
		return m.list.Loads(ctx, targets{reachable{peers{m.cluster}}}.Nodes(), loadTimeout).Best()
	}
	return id.Node(node), node > 0 && node <= int(id.MaxNode)
}

// peerOf returns the credentials with which a caller requests a migration.
func peerOf(c *call.Caller) api.Peer {
	return api.Peer{UID: c.EUID, Limited: c.Caps&(1<<unix.CAP_SYS_ADMIN) == 0}
}

// handleSignal implements remote.Config.Move. It only queues the request, because signals are asynchronous and the
// sender may be the process to migrate.
func (m migrations) handleSignal(c *call.Caller, pid id.PID, value *int32) unix.Errno {
	a := signalRequest{pid, bestNode, peerOf(c)}
	if value != nil {
		a.node = int(*value)
	}
	if a.node < bestNode || a.node > int(id.MaxNode) {
		return unix.EINVAL
	}
	if rexec.MayMove(pid, a.by) != nil {
		return unix.EPERM
	}
	if !m.signalRequests.Put(a.by.UID, a) {
		return unix.EAGAIN
	}
	return 0
}

// serveSignalRequests performs the queued migrations one at a time, for each user in turn, until ctx ends.
func (m migrations) serveSignalRequests(ctx context.Context) {
	for {
		a, ok := m.signalRequests.Get(ctx)
		if !ok || a.node == bestNode && m.awaitServing(ctx) != nil { // a fenced node would choose itself
			return
		}
		err := errors.New("no such node")
		if to, ok := m.target(ctx, a.pid, a.node); ok {
			err = m.rexec.ThroughOutages(ctx, to, 0, func() error { return m.rexec.Move(ctx, a.pid, to, a.by) })
		}
		if err != nil {
			m.log.Info("migration requested by SIGMIGRATE failed", "op", "migrate", "pid", a.pid, "err", err)
		}
	}
}

// followTracee migrates a tracer to the node of the process that it wants to attach to, because tracing works only
// within one kernel.
func (m migrations) followTracee(ctx context.Context, r *call.Request, refusal unix.Errno) call.Outcome {
	to, err := m.list.Where(ctx, api.WhereProcess{PID: id.PID(r.Int(1))})
	if err != nil || to == m.cluster.Self() {
		return call.Fail(refusal)
	}
	return call.Fail(m.rexec.Follow(r, peerOf(&r.Caller), to, refusal))
}

// handleGoto serves a write to /proc/PID/goto. As in OpenSSI, any number below 1 means the home node.
func (m migrations) handleGoto(ctx context.Context, pid id.PID, node int, uid uint32) unix.Errno {
	to, ok := m.target(ctx, pid, max(node, homeNode))
	if !ok {
		return unix.EINVAL
	}
	return m.rexec.Goto(pid, to, uid)
}
