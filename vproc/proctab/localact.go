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
		func(ts []api.ProcessTarget) ([]outcome, error) { return l.node.reader.signal(who, ts, req.Signal) },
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
		func(ts []api.ProcessTarget) ([]outcome, error) { return l.node.reader.renice(who, ts, nice) },
		func(ts []*Target) proto.Message {
			return &ReniceRequest{Caller: caller(who), Limited: limited(who), Targets: ts, Nice: int32(nice)}
		},
	})
}

// deed is what is done to targets: here, or there by a message.
type deed struct {
	op, method string
	here       func([]api.ProcessTarget) ([]outcome, error)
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

// act sends each target to its node, in one message a node, and puts the
// outcomes back in order: a process to its home, and if that says where it lives, there; a group to
// all nodes. A node that cannot be asked costs its targets only.
func (l *Local) act(ctx context.Context, c *api.Call, ts []api.ProcessTarget, timeout time.Duration, d deed) error {
	if c.Peer.Scoped { // it may not act on every process of its user
		return errno.New(errno.Permission, "", 0,
			"the caller is confined by a Landlock domain or a security label; use kill(1) or renice(1) instead")
	}
	if err := checkTargets(d.op, ts); err != nil {
		return err
	}
	results := make([]api.ProcessResult, len(ts))
	searches := make([]place.Search, len(ts))
	todo := map[id.Node][]int{}
	for i, t := range ts {
		results[i] = api.ProcessResult{Node: l.owner(ctx, t.Node, t.PID), PID: t.PID}
		searches[i].First = results[i].Node
		for _, n := range l.nodesOf(t, results[i].Node) {
			todo[n] = append(todo[n], i)
		}
	}
	merge, giveUp := newMerger(results), time.Now().Add(timeout)
	for len(todo) > 0 {
		nodes := slices.Sorted(maps.Keys(todo))
		outs, errs := make([][]outcome, len(nodes)), make([]error, len(nodes))
		each(ctx, nodes, timeout, func(ctx context.Context, k int, n id.Node) {
			part := make([]api.ProcessTarget, len(todo[n]))
			for j, i := range todo[n] {
				part[j] = ts[i]
			}
			outs[k], errs[k] = l.actNode(ctx, n, part, d)
		})
		next, pause := map[id.Node][]int{}, false
		for k, n := range nodes {
			for j, i := range todo[n] {
				if errs[k] != nil {
					merge.failed(i, reason(n, timeout, errs[k]))
					continue
				}
				out := outs[k][j]
				if out.moved == 0 && out.errno != unix.ESRCH {
					merge.done(i, out.errno)
					continue
				}
				switch to, inTransit := searches[i].Next(n, out.moved); {
				case to == 0:
					merge.done(i, unix.ESRCH)
				case inTransit && time.Now().After(giveUp):
					merge.failed(i, fmt.Sprintf("node %d: the process is still migrating; try again", n))
				default:
					results[i].Node, next[to], pause = to, append(next[to], i), pause || inTransit
				}
			}
		}
		if todo = next; pause {
			if err := retry.Pause(ctx, place.TransitPause); err != nil {
				return err
			}
		}
	}
	return c.Reply(api.ProcessResults{Results: results})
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

func (l *Local) actNode(ctx context.Context, n id.Node, ts []api.ProcessTarget, d deed) ([]outcome, error) {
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
