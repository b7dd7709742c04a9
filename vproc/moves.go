package vproc

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/vproc/rexec"
)

// What the system calls migrate and rfork take beside the number of a node.
const (
	homeNode = 0
	bestNode = -1
)

// maxAsked is how many processes may wait for the move that SIGMIGRATE has asked for.
const maxSignalRequests = 1024

// asked is such a move.
type signalRequest struct {
	pid  id.PID
	node int // as for migrate
	by   api.Peer
}

// moves is the ways in which programs ask for the move of a process; the command migrate has a method of its own.
type migrations struct{ *Space }

// ownCall serves migrate(int node) and rfork(int node).
func (m migrations) handleSyscall(ctx context.Context, r *call.Request) call.Outcome {
	pid, tid := id.PID(r.Caller.PID), int(r.Caller.TID)
	to, ok := m.target(ctx, pid, int(r.Int(0)))
	switch {
	case !ok:
		return call.Fail(unix.EINVAL)
	case r.Nr == call.Rfork:
		return call.Fail(m.rexec.Fork(pid, tid, to))
	}
	return call.Fail(m.rexec.Migrate(pid, tid, to))
}

// target is the node that a program means.
func (m migrations) target(ctx context.Context, pid id.PID, node int) (id.Node, bool) {
	switch node {
	case homeNode:
		return pid.Home(), pid.Home() != 0
	case bestNode:
		return m.list.Loads(ctx, reachable{peers{m.cluster}}.Nodes(), loadTimeout).Best()
	}
	return id.Node(node), node > 0 && node <= int(id.MaxNode)
}

// peerOf is a caller as who asks for a move.
func peerOf(c *call.Caller) api.Peer {
	return api.Peer{UID: c.EUID, Limited: c.Caps&(1<<unix.CAP_SYS_ADMIN) == 0}
}

// signalled is remote.Config.Move. A signal does not wait for its effect, and its sender may be who is to move.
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
	select {
	case m.signalRequests <- a:
		return 0
	default:
		return unix.EAGAIN
	}
}

// serveAsked makes those moves, in turn, until ctx ends.
func (m migrations) serveSignalRequests(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case a := <-m.signalRequests:
			err := errors.New("there is no such node")
			if to, ok := m.target(ctx, a.pid, a.node); ok {
				err = m.rexec.Move(ctx, a.pid, to, a.by)
			}
			if err != nil {
				m.log.Info("a process does not move by SIGMIGRATE", "op", "migrate", "pid", a.pid, "err", err)
			}
		}
	}
}

// tracer moves who wants to attach to a process of another node there: no kernel lets it be traced from elsewhere.
func (m migrations) followTracee(ctx context.Context, r *call.Request, refusal unix.Errno) call.Outcome {
	to, err := m.list.Where(ctx, api.WhereProcess{PID: id.PID(r.Int(1))})
	if err != nil || to == m.cluster.Self() {
		return call.Fail(refusal)
	}
	return call.Fail(m.rexec.Follow(r, peerOf(&r.Caller), to, refusal))
}

// written serves what a user writes to /proc/PID/goto; there, as in OpenSSI, all numbers below 1 mean home.
func (m migrations) handleGoto(ctx context.Context, pid id.PID, node int, uid uint32) unix.Errno {
	to, ok := m.target(ctx, pid, max(node, homeNode))
	if !ok {
		return unix.EINVAL
	}
	return m.rexec.Goto(pid, to, uid)
}
