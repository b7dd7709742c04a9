package proctab

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/vproc/place"
)

func (l *Local) signal(ctx context.Context, c *api.Call, req api.SignalProcesses) error {
	if err := checkSignal(req.Signal); err != nil {
		return err
	}
	if req.Signal == int(call.SIGMIGRATE) { // it would not pass the gate, and so end them
		return errno.New(errno.Invalid, "signal", 0, "SIGSTKFLT is SIGMIGRATE: send it by kill(1), or use migrate")
	}
	who := c.Peer.Identity()
	return l.act(ctx, c, req.Targets, nodeTimeout(req.Timeout), deed{
		"signal", methodSignal,
		func(ts []target) ([]outcome, error) { return l.node.reader.signal(who, ts, req.Signal) },
		func(ts []*Target) proto.Message {
			return &SignalRequest{Caller: caller(who), Limited: limited(who), Targets: ts, Signal: int32(req.Signal)}
		},
	})
}

func (l *Local) renice(ctx context.Context, c *api.Call, req api.ReniceProcesses) error {
	nice := max(-20, min(19, req.Nice))
	who := c.Peer.Identity()
	return l.act(ctx, c, req.Targets, nodeTimeout(req.Timeout), deed{
		"renice", methodRenice,
		func(ts []target) ([]outcome, error) { return l.node.reader.renice(who, ts, nice) },
		func(ts []*Target) proto.Message {
			return &ReniceRequest{Caller: caller(who), Limited: limited(who), Targets: ts, Nice: int32(nice)}
		},
	})
}

// deed is what is done to targets: here, or there by a message.
type deed struct {
	op, method string
	here       func([]target) ([]outcome, error)
	there      func([]*Target) proto.Message
}

// owner is the node that a target is addressed at.
func (l *Local) owner(ctx context.Context, n id.Node, pid id.PID) id.Node {
	if n == 0 && pid > 0 && l.Search != nil {
		n = l.Search(ctx, pid)
	}
	if n != 0 {
		return n
	}
	if h := max(pid, -pid).Home(); h != 0 {
		return h
	}
	return l.cluster.Self()
}

// step is the request for one target on one node.
type step struct {
	target
	result int // the index of the result that it contributes to
	search place.Search
}

// act sends each target to its node, in one message for each node, and replies with the results in order. A process is
// searched from its home node. A group goes to all nodes, and then to each member that they have missed (place.Moves).
// A node that does not answer fails only its own targets.
func (l *Local) act(ctx context.Context, c *api.Call, ts []api.ProcessTarget, timeout time.Duration, d deed) error {
	if c.Peer.Scoped { // it may not act on every process of its user
		return errno.New(errno.Permission, "", 0,
			"the caller is confined by a Landlock domain or a security label; use kill(1) or renice(1) instead")
	}
	named := make([]target, len(ts))
	for i, t := range ts {
		named[i] = target{ProcessTarget: t, report: t.PID < 0 && t.Node == 0}
	}
	if err := checkTargets(d.op, named); err != nil {
		return err
	}
	results := make([]api.ProcessResult, len(ts))
	steps := map[id.Node][]step{}
	for i, t := range named {
		owner := l.owner(ctx, t.Node, t.PID)
		results[i] = api.ProcessResult{Node: owner, PID: t.PID}
		for _, n := range l.nodesOf(t.ProcessTarget, owner) {
			steps[n] = append(steps[n], step{t, i, place.Search{First: owner}})
		}
	}
	merge, giveUp := newMerger(results), time.Now().Add(timeout)
	for i, t := range named {
		if silent := l.unreachable(); t.report && (-t.PID).Home() != 0 && len(silent) > 0 {
			merge.failed(i, outageReason(silent[0]))
		}
	}
	for len(steps) > 0 {
		nodes := slices.Sorted(maps.Keys(steps))
		outs, errs := l.actAll(ctx, nodes, steps, timeout, d)
		next, pause, reports := map[id.Node][]step{}, false, map[int][]place.Moves{}
		for k, n := range nodes {
			for j, s := range steps[n] {
				if errs[k] != nil {
					merge.failed(s.result, reason(n, timeout, errs[k]))
					continue
				}
				out := outs[k][j]
				if s.report {
					reports[s.result] = append(reports[s.result], out.moves)
				}
				if out.moved == 0 && out.errno != unix.ESRCH {
					merge.done(s.result, out.errno)
					continue
				}
				switch to, inTransit := s.search.Next(n, out.moved); {
				case to == 0:
					merge.done(s.result, unix.ESRCH)
				case inTransit && time.Now().After(giveUp):
					merge.failed(s.result, fmt.Sprintf("node %d: the process is still migrating; try again", n))
				default:
					if next[to], pause = append(next[to], s), pause || inTransit; s.group == 0 {
						results[s.result].Node = to
					}
				}
			}
		}
		for i, all := range reports {
			for _, pid := range place.Missed(all...) {
				member := target{PID: pid, group: -ts[i].PID}
				owner := l.owner(ctx, 0, pid)
				next[owner] = append(next[owner], step{member, i, place.Search{First: owner}})
			}
		}
		if steps = next; pause {
			if err := retry.Pause(ctx, place.TransitPause); err != nil {
				return err
			}
		}
	}
	return c.Reply(api.ProcessResults{Results: results})
}

// actAll performs the steps of all nodes in parallel. The results are in the order of nodes.
func (l *Local) actAll(ctx context.Context, nodes []id.Node, steps map[id.Node][]step, timeout time.Duration,
	d deed) ([][]outcome, []error) {
	outs, errs := make([][]outcome, len(nodes)), make([]error, len(nodes))
	each(ctx, nodes, timeout, func(ctx context.Context, k int, n id.Node) {
		part := make([]target, len(steps[n]))
		for j, s := range steps[n] {
			part[j] = s.target
		}
		outs[k], errs[k] = l.actNode(ctx, n, part, d)
	})
	return outs, errs
}

// nodesOf is where a target is: a process at its owner, a group anywhere.
func (l *Local) nodesOf(t api.ProcessTarget, owner id.Node) []id.Node {
	if t.Node == 0 && t.PID < 0 && (-t.PID).Home() != 0 {
		if all, err := l.choose("", 0); err == nil {
			return all
		}
	}
	return []id.Node{owner}
}

// merger makes one result of those of several nodes: a group was reached if one of them reached a member; else what
// counts is a node that did not answer, then the error of a member, then that there are none.
type merger struct {
	results []api.ProcessResult
	known   []bool
	ok      []bool
}

func newMerger(results []api.ProcessResult) *merger {
	return &merger{results, make([]bool, len(results)), make([]bool, len(results))}
}

func (m *merger) failed(i int, why string) {
	if r := &m.results[i]; !m.ok[i] && r.Error == "" {
		r.Errno, r.Error = 0, why
	}
	m.known[i] = true
}

func (m *merger) done(i int, e syscall.Errno) {
	r := &m.results[i]
	switch {
	case e == 0:
		m.ok[i], r.Errno, r.Error = true, 0, ""
	case m.ok[i] || r.Error != "":
	case !m.known[i] || r.Errno == unix.ESRCH:
		r.Errno = e
	}
	m.known[i] = true
}

func (l *Local) actNode(ctx context.Context, n id.Node, ts []target, d deed) ([]outcome, error) {
	if n == l.cluster.Self() {
		return d.here(ts)
	}
	if _, err := l.choose(d.op, n); err != nil {
		return nil, err
	}
	var rep ActReply
	if err := l.cluster.Call(ctx, n, d.method, d.there(targetMessages(ts)), &rep); err != nil {
		return nil, err
	}
	return outcomes(d.op, n, &rep, len(ts))
}
