package rexec

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
)

// killPoll is the longest interval between checks for the end of a command.
const killPoll = 200 * time.Millisecond

// signalOn sends a signal to a process on another node.
func (env *daemonEnv) signalOn(node id.Node, pid id.PID, sig unix.Signal) lifecycle.Answer {
	call := func(method string, params, reply any) bool {
		ctx, cancel := context.WithTimeout(env.ctx, controlTimeout)
		defer cancel()
		return callSocket(ctx, api.Socket, method, params, reply) == nil
	}
	var status api.ClusterStatus
	switch {
	case !call(api.MethodClusterStatus, api.StatusParams{}, &status):
		return lifecycle.Unanswered
	case !status.Serving:
		return lifecycle.Fenced
	case !slices.ContainsFunc(status.Nodes, func(n api.NodeInfo) bool {
		return n.Node == node && n.State != api.KCleanup && n.State != api.UCleanup && n.State != api.Down
	}):
		return lifecycle.Gone
	}
	kill := api.SignalProcesses{Targets: []api.ProcessTarget{{Node: node, PID: pid}}, Signal: int(sig)}
	var reply api.ProcessResults
	switch {
	case !call(api.ProcessSignal, kill, &reply) || len(reply.Results) != 1 || reply.Results[0].Error != "":
		return lifecycle.Unanswered
	case reply.Results[0].Errno == unix.ESRCH:
		return lifecycle.Gone
	}
	return lifecycle.Delivered
}

// signalCommand signals a placed command without its link. Other commands cannot be found, and count as ended.
func (h *hostedCaller) signalCommand(sig unix.Signal) lifecycle.Answer {
	node, placed := h.location()
	if !placed || node == h.host.c.Node {
		return lifecycle.Gone
	}
	return h.host.signalOn(node, id.PID(h.PID), sig)
}

// killCommand kills a placed command, and waits until it has ended or its node is declared dead.
func (h *hostedCaller) killCommand() {
	for range retry.Until(h.host.ctx, time.Millisecond, killPoll) {
		if h.signalCommand(unix.SIGKILL) == lifecycle.Gone {
			return
		}
	}
}

// awaitCommandEnd delays the parent of a surrogate that ended before its command, until the command cannot run any
// more. Otherwise a supervisor would start a second copy. The relay normally kills the command (KindKilled).
//
// It does not wait on a node without a lease, where the surrogate would be unkillable for the whole outage, or during
// a shutdown, which migrated processes survive.
func (h *hostedCaller) awaitCommandEnd() {
	began := time.Now()
	for range retry.Until(h.host.ctx, time.Millisecond, killPoll) {
		sig := unix.Signal(0)
		if h.host.killingGuests() {
			return
		} else if time.Since(began) > protocol.GraceTimeout {
			sig = unix.SIGKILL
		}
		if h.signalCommand(sig).ReleasesParent(sig) {
			return
		}
	}
}
