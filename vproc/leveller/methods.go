package leveller

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/vproc/balance"
)

const (
	keyAll  = "/sys/loadlevel/all"   // "true" or "false"
	keyNode = "/sys/loadlevel/node/" // …/NUMBER: the same

	methodExplain = "ssi.level.Leveller/Explain"
	// explainTime is how long a node has for that, and maxLines how much it tells.
	explainTime = 5 * time.Second
	maxLines    = 256
)

// Register lets the commands and the other nodes ask.
func (l *Leveller) Register(local *api.Server, peers *ics.Transport) {
	local.Handle(api.LevelSwitch, api.Limited(true, api.Answers(l.turn)))
	local.Handle(api.LevelExplain, api.Limited(false, api.Answers(l.explainAll)))
	peers.Handle(methodExplain, ics.Unary(l.explain))
}

// On reports whether levelling is on for this node.
func (l *Leveller) On() bool {
	view, on, last := l.c.Registry.Stale(), true, uint64(0)
	for _, key := range []string{keyAll, keyNode + l.c.Self.String()} {
		if e, err := view.Get(key); err == nil && e.Mod > last {
			on, last = string(e.Value) != "false", e.Mod
		}
	}
	return on
}

func (l *Leveller) turn(ctx context.Context, req api.SwitchLevelling) (struct{}, error) {
	key := keyAll
	if req.Node != 0 {
		if !req.Node.Valid() {
			return struct{}{}, errno.New(errno.Invalid, "", 0, "%d is not a node number (1 to %d)",
				req.Node, id.MaxNode)
		}
		key = keyNode + req.Node.String()
	}
	_, err := l.c.Registry.Put(ctx, true, key, []byte(strconv.FormatBool(req.On)), 0)
	return struct{}{}, err
}

func (l *Leveller) explainAll(ctx context.Context, req api.ExplainLevelling) (all api.Decisions, err error) {
	nodes := l.c.Peers.Nodes()
	if req.Node != 0 {
		if !slices.Contains(nodes, req.Node) {
			return all, errno.New(errno.Unavailable, "", 0, "node %d is not UP; see `cluster`", req.Node)
		}
		nodes = []id.Node{req.Node}
	}
	ctx, cancel := context.WithTimeout(ctx, explainTime)
	defer cancel()
	replies, failures := make([]ExplainReply, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { failures[i] = l.c.Peers.Call(ctx, n, methodExplain, &ExplainRequest{}, &replies[i]) })
	}
	wg.Wait()
	all.Decisions = []api.Decision{}
	for i, n := range nodes {
		if failures[i] != nil {
			all.Errors = append(all.Errors, failures[i].Error())
		}
		for _, d := range replies[i].GetDecisions() {
			all.Decisions = append(all.Decisions, api.Decision{Node: n, PID: id.PID(d.GetPid()),
				Name: string(d.GetName()), To: id.Node(d.GetTo()), Why: string(d.GetWhy())})
		}
	}
	return all, nil
}

// explain has a copy of the balancer take two looks and decide.
func (l *Leveller) explain(ctx context.Context, _ *ExplainRequest) (*ExplainReply, error) {
	select {
	case l.explaining <- struct{}{}:
		defer func() { <-l.explaining }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	l.mu.Lock()
	b := l.balancer.Clone()
	l.mu.Unlock()
	var known map[id.PID]traits
	for _, pause := range []time.Duration{0, balance.Tick} {
		if err := retry.Pause(ctx, pause); err != nil {
			return nil, err
		}
		tasks, _, next, err := l.look(known)
		if err != nil {
			return nil, fmt.Errorf("list processes: %w", err)
		}
		b.Observe(tasks, time.Now())
		if known = next; len(tasks) == 0 {
			break
		}
	}
	var all []balance.Decision
	table := l.Table(ctx, balance.Tick)
	if !l.On() {
		all = append(all, balance.Decision{Why: "levelling is off; this is what it would do if it were on everywhere"})
		for i := range table {
			if table[i].Closed == off {
				table[i].Closed = ""
			}
		}
	}
	if all = append(all, b.Explain(table, time.Now())...); len(all) > maxLines {
		all = append(all[:maxLines],
			balance.Decision{Why: fmt.Sprintf("%d more lines omitted", len(all)-maxLines)})
	}
	reply := &ExplainReply{}
	for _, d := range all {
		reply.Decisions = append(reply.Decisions, &DecisionMessage{Pid: int32(d.PID), Name: []byte(d.Name),
			To: uint32(d.To), Why: []byte(d.Why)})
	}
	return reply, nil
}
