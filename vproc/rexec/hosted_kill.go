package rexec

import (
	"context"
	"encoding/json"
	"errors"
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

// callNodeDaemon makes one request to the node daemon, and reports whether it succeeded.
func (env *daemonEnv) callNodeDaemon(method string, params, reply any) bool {
	ctx, cancel := context.WithTimeout(env.ctx, controlTimeout)
	defer cancel()
	return callSocket(ctx, api.Socket, method, params, reply) == nil
}

// askNode returns the result of ask, unless this node has no lease or the other one runs no processes.
func (env *daemonEnv) askNode(node id.Node, ask func() lifecycle.Answer) lifecycle.Answer {
	var status api.ClusterStatus
	switch {
	case !env.callNodeDaemon(api.MethodClusterStatus, api.StatusParams{}, &status) || !status.Serving:
		return lifecycle.Unanswered
	case !slices.ContainsFunc(status.Nodes, func(n api.NodeInfo) bool {
		return n.Node == node && n.Role != api.RoleWitness &&
			!slices.Contains([]api.State{api.NeverUp, api.KCleanup, api.UCleanup, api.Down}, n.State)
	}):
		return lifecycle.Gone
	}
	return ask()
}

// signalOn sends a signal to a process on another node.
func (env *daemonEnv) signalOn(node id.Node, pid id.PID, sig unix.Signal) lifecycle.Answer {
	return env.askNode(node, func() lifecycle.Answer {
		kill := api.SignalProcesses{Targets: []api.ProcessTarget{{Node: node, PID: pid}}, Signal: int(sig)}
		var reply api.ProcessResults
		answered := env.callNodeDaemon(api.ProcessSignal, kill, &reply)
		switch {
		case !answered || len(reply.Results) != 1 || reply.Results[0].Error != "":
			return lifecycle.Unanswered
		case reply.Results[0].Errno == unix.ESRCH:
			return lifecycle.Gone
		case sig == unix.SIGKILL:
			return env.killAnswer(node, pid, nil)
		}
		return lifecycle.Delivered
	})
}

// killAnswer returns what is known of a process, given the result of sending it SIGKILL. It may still be completing a
// system call. A zombie counts as gone, because a stopped parent on that node would not reap it.
func (env *daemonEnv) killAnswer(node id.Node, pid id.PID, result error) lifecycle.Answer {
	if errors.Is(result, unix.ESRCH) {
		return lifecycle.Gone
	} else if result != nil {
		return lifecycle.Unanswered
	}
	ctx, cancel := context.WithTimeout(env.ctx, controlTimeout)
	defer cancel()
	c, err := api.Dial(ctx)
	if err != nil {
		return lifecycle.Delivered
	}
	defer func() { _ = c.Close() }()
	exited := false
	_ = c.Stream(ctx, api.ProcessList, api.ListProcesses{Node: node, PIDs: []id.PID{pid}},
		func(reply json.RawMessage) error { // after an error, the caller asks again
			var batch api.ProcessBatch
			err := json.Unmarshal(reply, &batch)
			for _, p := range batch.Processes {
				exited = p.State == "Z" && p.Threads <= 1
			}
			return err
		})
	if exited {
		return lifecycle.Gone
	}
	return lifecycle.Delivered
}

// signalCommand signals the command without its link. A command that is not known to be placed is hung up instead.
func (h *hostedCaller) signalCommand(sig unix.Signal) lifecycle.Answer {
	at := h.state.Progress()
	switch _, finished := h.state.Finished(); {
	case finished && !at.Opened && !at.Placed, at.Placed && at.Node == h.host.c.Node: // refused, or returning home
		return lifecycle.Gone
	case !at.Placed:
		return h.host.revokeToken(at.Node, at.Token)
	}
	answer := h.host.signalOn(at.Node, id.PID(h.PID), sig)
	switch {
	case answer != lifecycle.Gone:
	case h.state.Paused() || h.state.Progress().Token != at.Token: // it may have migrated
		return h.host.revokeEverywhere(h.session)
	case at.Received == 0: // it may be a hidden copy that is about to run
		return h.host.revokeProcess(at.Node, h.session)
	}
	return answer
}

// killCommand ends the command, and waits until it has ended or its node is declared dead.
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
// It waits through an outage, but not during a shutdown, which migrated processes survive.
func (h *hostedCaller) awaitCommandEnd() {
	if h.host.killingGuests() {
		return
	}
	began := time.Now()
	for range retry.Until(h.host.ctx, time.Millisecond, killPoll) {
		sig := unix.Signal(0)
		if h.host.shuttingDown() {
			return
		} else if time.Since(began) > protocol.GraceTimeout {
			sig = unix.SIGKILL
		}
		if h.signalCommand(sig).ReleasesParent() {
			return
		}
	}
}
