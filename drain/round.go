package drain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/human"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// bootTimeout is how long a node may take from the order to reboot until it is healthy.
	bootTimeout = 15 * time.Minute
	// progressInterval is how often the log says why a rebooted node is not yet healthy.
	progressInterval = 30 * time.Second
	// outageTimeout is how long a phase is repeated while a node or the quorum is unavailable.
	outageTimeout = time.Minute
	// yieldTimeout is how long another node may take to become the leader.
	yieldTimeout = 30 * time.Second
	// maxLog is the number of sentences that a round keeps, and maxSentence their size in bytes.
	maxLog, maxSentence = 200, 500
	// maxObstacles is the number of those sentences that name what a drain has left.
	maxObstacles = maxLog / 2
)

// Roller carries out a rolling reboot on the leader. Each phase can be repeated, so the next leader continues it.
type Roller struct {
	Self id.Node
	// Call is Drainer.Call.
	Call func(ctx context.Context, method string, params, reply any) error
	// Store saves the round. It must fail if another party has changed it.
	Store func(context.Context, *api.Round) error
	// Yield tries to make another node the leader. This node's context ends if that succeeds.
	Yield func(context.Context) error
	// HasRoot reports whether a node has mounted the users' root.
	HasRoot func(context.Context, id.Node) bool
	// Lifetime is Drainer.Lifetime. It must end when this node is no longer the leader.
	Lifetime context.Context
}

// roll is one call of Roller.Run.
type roll struct {
	*Roller
	*api.Round
	abandon context.CancelCauseFunc
}

// Run continues a round until it is finished, stops at a problem, or ctx ends. It fails only if it cannot store that.
func (ro *Roller) Run(ctx context.Context, round *api.Round) error {
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	r := &roll{ro, round, abandon}
	for r.Active() {
		node := r.Nodes[r.Done]
		if err := r.repeat(ctx, node); ctx.Err() != nil {
			break
		} else if err != nil {
			r.Stopped = fmt.Sprintf("node %d: %.*s", node, maxSentence, err)
		}
		if err := r.Store(ctx, round); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// repeat performs the current phase, and repeats it during an outage.
func (r *roll) repeat(ctx context.Context, node id.Node) (err error) {
	patience, cancel := context.WithTimeout(ctx, outageTimeout)
	defer cancel()
	for range retry.Until(patience, 100*time.Millisecond, time.Second) {
		switch r.Phase {
		case api.PhaseCheck:
			err = r.check(ctx, node)
		case api.PhaseDrain:
			err = r.drain(ctx, node)
		case api.PhaseReboot:
			err = r.reboot(ctx, node)
		default:
			err = r.refill(ctx, node)
		}
		if !slices.Contains([]errno.Kind{errno.Unavailable, errno.Timeout, errno.Unknown, errno.Fenced},
			errno.KindOf(err)) || err == nil {
			break
		}
	}
	return err
}

// say adds a sentence to the log, which the next Store saves.
func (r *roll) say(format string, args ...any) {
	r.Log = append(r.Log, fmt.Sprintf("%.*s", maxSentence, fmt.Sprintf(format, args...)))
	if excess := len(r.Log) - maxLog; excess > 0 {
		r.Log, r.Omitted = r.Log[excess:], r.Omitted+excess
	}
}

func (r *roll) drainer(ctx context.Context) *Drainer {
	moved := func(m Move) {
		r.say("%s", m.Describe(false))
		if err := r.Store(ctx, r.Round); err != nil {
			r.abandon(err)
		}
	}
	return &Drainer{Call: r.Call, Caller: r.Caller, Watched: true, Force: r.Force, Prefer: r.Nodes[:r.Done],
		Moved: moved, Lifetime: r.Lifetime}
}

func (r *roll) status(ctx context.Context, node id.Node) (s *api.ClusterStatus, info api.NodeInfo, err error) {
	s = &api.ClusterStatus{}
	if err = r.Call(ctx, api.MethodClusterStatus, api.StatusParams{Barrier: true, Measure: true}, s); err == nil {
		info, _ = s.Find(node)
	}
	return s, info, err
}

func (r *roll) check(ctx context.Context, node id.Node) error {
	s, info, err := r.status(ctx, node)
	if err != nil {
		return err
	} else if !info.Works() {
		return fmt.Errorf("it is %s; start it", info.State)
	} else if err := r.checkQuorum(s, node); err != nil {
		return err
	}
	r.Before = api.RoundBaseline{Drained: info.State == api.Shutdown, Voters: workingVoters(s)}
	for _, p := range problems(info) {
		r.Before.Problems = append(r.Before.Problems, p.Name)
	}
	r.Phase = api.PhaseDrain
	r.say("[%d/%d] Draining %s (%d).", r.Done+1, len(r.Nodes), info.Name, node)
	return nil
}

// checkQuorum fails if the quorum may not survive the reboot of a node. A voter that has just crashed is still UP, so
// each must have answered.
func (r *roll) checkQuorum(s *api.ClusterStatus, node id.Node) error {
	if r.Force {
		return nil
	} else if err := s.CanSpareVoter(); err != nil {
		return err
	}
	certain, silent := api.ClusterStatus{Nodes: slices.Clone(s.Nodes)}, ""
	for i, n := range certain.Nodes {
		if n.Votes() && n.Works() && n.Node != node && n.Node != s.Self && n.ClockOffset == nil && n.Machine == nil {
			certain.Nodes[i].State, silent = api.Down, n.Name
		}
	}
	if certain.CanSpareVoter() != nil {
		return errno.New(errno.Unavailable, "", 0, "%s does not answer, and the quorum cannot spare another voter",
			silent)
	}
	return nil
}

func workingVoters(s *api.ClusterStatus) (n int) {
	for _, info := range s.Nodes {
		if info.Votes() && info.Works() {
			n++
		}
	}
	return n
}

func problems(info api.NodeInfo) []api.PartInfo {
	if info.Machine == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(info.Machine.Parts), func(p api.PartInfo) bool { return p.Wrong == "" })
}

// drain hands over the leadership first, so that no local user has time to start a job before the reboot.
func (r *roll) drain(ctx context.Context, node id.Node) error {
	s, info, err := r.status(ctx, node)
	if err != nil {
		return err
	} else if !info.Works() {
		return fmt.Errorf("it is %s; start it", info.State)
	}
	if node == r.Self && slices.ContainsFunc(s.Nodes, func(n api.NodeInfo) bool {
		return n.Node != node && n.Capable && n.Role == api.RoleVoter && n.Works()
	}) {
		return r.yield(ctx)
	}
	result, err := r.drainer(ctx).Start(ctx, node, func(ctx context.Context) error {
		if r.Before.Drained {
			return nil
		}
		return r.setState(ctx, node, api.Shutdown)
	})
	if err != nil {
		return err
	}
	lines := result.Describe(node)
	for _, line := range lines[:min(len(lines), maxObstacles)] {
		r.say("%s", line)
	}
	if len(lines) > maxObstacles {
		r.say("`ssi drain -n %d` lists %d more.", node, len(lines)-maxObstacles)
	}
	if !result.Empty() && !r.Force {
		r.say("End that work, or resume the round with --force.")
		return errors.New("work would be lost with it")
	}
	if s, _, err = r.status(ctx, node); err != nil { // the drain may have taken long
		return err
	} else if err := r.checkQuorum(s, node); err != nil {
		return err
	}
	r.Phase, r.Before.Life = api.PhaseReboot, info.Incarnation
	r.say("[%d/%d] Rebooting %s (%d).", r.Done+1, len(r.Nodes), info.Name, node)
	return nil
}

func (r *roll) yield(ctx context.Context) (err error) {
	patience, cancel := context.WithTimeout(ctx, yieldTimeout)
	defer cancel()
	for range retry.Until(patience, 100*time.Millisecond, time.Second) {
		err = r.Yield(patience)
	}
	return errors.Join(errors.New("no other voter has taken over as leader"), err)
}

func (r *roll) setState(ctx context.Context, node id.Node, to api.State) error {
	return r.Call(ctx, api.MethodClusterSetState,
		api.SetStateParams{Node: node, State: to, Cause: "ssi reboot --rolling"}, nil)
}

// reboot returns when the node has rebooted and is healthy.
func (r *roll) reboot(ctx context.Context, node id.Node) (err error) {
	patience, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()
	told, ordered := time.Now(), false
	for range retry.Until(patience, 100*time.Millisecond, time.Second) {
		s, info, failed := r.status(ctx, node)
		if err = failed; err != nil {
			continue
		}
		if info.Incarnation == r.Before.Life && info.Works() && !ordered {
			if err := r.Call(ctx, api.MethodClusterShutdown, api.ShutdownParams{Node: node, Action: api.ActionReboot,
				Kexec: !r.Firmware, Message: "ssi reboot --rolling"}, nil); err != nil {
				return err
			}
			ordered = true
		}
		if err = r.checkHealth(ctx, s, info); err == nil {
			r.Phase = api.PhaseRefill
			r.say("[%d/%d] %s (%d) is back.", r.Done+1, len(r.Nodes), info.Name, node)
			return nil
		} else if time.Since(told) > progressInterval {
			told = time.Now()
			r.say("Waiting for %s (%d): %v.", info.Name, node, err)
			if err := r.Store(ctx, r.Round); err != nil {
				r.abandon(err)
			}
		}
	}
	return errno.New(errno.Other, "", 0, "it is not healthy %v after the order to reboot: %v", bootTimeout, err)
}

func (r *roll) checkHealth(ctx context.Context, s *api.ClusterStatus, info api.NodeInfo) error {
	switch {
	case info.Incarnation == r.Before.Life:
		return errors.New("it has not come back")
	case info.State != api.Shutdown && (info.State != api.Up || info.Cause == api.CauseReady && !r.Before.Drained):
		return fmt.Errorf("it is %s", info.State) // it is UP for a moment before it is drained again
	case info.Machine == nil || !r.HasRoot(ctx, info.Node):
		return errors.New("it has not mounted the root")
	case workingVoters(s) < r.Before.Voters:
		return errors.New("the cluster has fewer voters than before")
	}
	for _, p := range problems(info) {
		if !slices.Contains(r.Before.Problems, p.Name) {
			return fmt.Errorf("%s: %s", p.Name, p.Wrong)
		}
	}
	return nil
}

func (r *roll) refill(ctx context.Context, node id.Node) error {
	if !r.Before.Drained {
		if err := r.setState(ctx, node, api.Up); err != nil {
			return err
		}
		elsewhere, err := r.drainer(ctx).Refill(ctx, node)
		if err != nil {
			return err
		}
		for _, left := range elsewhere {
			r.say("%s cannot return: %s", Name(left.Job), left.Reason)
		}
	}
	if r.Phase, r.Done = api.PhaseCheck, r.Done+1; !r.Finished() {
		return nil
	}
	if r.Ended = time.Now(); len(r.Nodes) == 1 {
		r.say("Node %d has rebooted.", node)
	} else {
		r.say("Nodes %s have rebooted.", human.Nodes(slices.Sorted(slices.Values(r.Nodes))))
	}
	return nil
}

// Change applies a request to the current round, which is the zero value if there has been none.
func Change(r api.Round, p api.RoundParams) (api.Round, error) {
	switch {
	case p.Action == api.RoundStart && !r.Finished():
		return r, errno.New(errno.Exists, "", 0, "a rolling reboot is in progress; use --resume or --cancel")
	case p.Action == api.RoundStart && (len(p.Nodes) == 0 || len(p.Nodes) > int(id.MaxNode) ||
		slices.ContainsFunc(p.Nodes, func(n id.Node) bool { return !n.Valid() })):
		return r, errno.New(errno.Invalid, "", 0, "a rolling reboot needs a list of node numbers")
	case p.Action == api.RoundStart:
		return api.Round{Nodes: p.Nodes, Force: p.Force, Firmware: p.Firmware, Caller: p.Caller}, nil
	case p.Action != api.RoundResume && p.Action != api.RoundCancel:
		return r, errno.New(errno.Invalid, "", 0, "unknown action %q", p.Action)
	case r.Finished():
		return r, errno.New(errno.NotFound, "", 0, "no rolling reboot is in progress")
	case p.Action == api.RoundResume:
		r.Stopped, r.Force, r.Caller = "", r.Force || p.Force, p.Caller
		r.Firmware = r.Firmware || p.Firmware
		return r, nil
	}
	if r.Phase != api.PhaseCheck && !r.Before.Drained {
		r.Log = append(r.Log, fmt.Sprintf("Node %d may stay drained until `ssi undrain %[1]d`.", r.Nodes[r.Done]))
	}
	r.Log = append(r.Log, fmt.Sprintf("The rolling reboot was cancelled after %d of %d nodes.", r.Done, len(r.Nodes)))
	r.Nodes, r.Stopped, r.Cancelled = r.Nodes[:r.Done], "", true
	return r, nil
}
