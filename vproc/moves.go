package vproc

import (
	"context"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/id"
)

// What the system calls migrate and rfork take beside the number of a node.
const (
	homeNode = 0
	bestNode = -1
)

// moves is the ways in which programs ask for the move of a process; the command migrate has a method of its own.
type moves struct{ *Space }

// ownCall serves migrate(int node) and rfork(int node).
func (m moves) ownCall(ctx context.Context, r *call.Request) call.Outcome {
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
func (m moves) target(ctx context.Context, pid id.PID, node int) (id.Node, bool) {
	switch node {
	case homeNode:
		return pid.Home(), pid.Home() != 0
	case bestNode:
		return m.list.Loads(ctx, reachable{peers{m.cluster}}.Nodes(), loadTimeout).Best()
	}
	return id.Node(node), node > 0 && node <= int(id.MaxNode)
}

// tracer moves who wants to attach to a process of another node there: no kernel lets it be traced from elsewhere.
func (m moves) tracer(ctx context.Context, r *call.Request, refusal unix.Errno) call.Outcome {
	to, err := m.list.Where(ctx, api.WhereProcess{PID: id.PID(r.Int(1))})
	if err != nil || to == m.cluster.Self() {
		return call.Fail(refusal)
	}
	return call.Fail(m.rexec.Follow(id.PID(r.Caller.PID), int(r.Caller.TID), to, refusal))
}

// written serves what a user writes to /proc/PID/goto; there, as in OpenSSI, all numbers below 1 mean home.
func (m moves) written(ctx context.Context, pid id.PID, node int, uid uint32) unix.Errno {
	to, ok := m.target(ctx, pid, max(node, homeNode))
	if !ok {
		return unix.EINVAL
	}
	return m.rexec.Goto(pid, to, uid)
}
