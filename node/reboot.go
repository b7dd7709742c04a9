package node

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"ssi/cluster/ics"
	"ssi/cluster/registry"
	"ssi/drain"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	methodHasRoot  = "ssi.drain.HasRoot" // nothing → bool
	hasRootTimeout = 5 * time.Second
)

// rollingReboot keeps the state of `ssi reboot --rolling` in the registry, and carries it out on the leader.
type rollingReboot struct{ *assembly }

func (a *assembly) addRollingReboot(local *api.Server) {
	r := rollingReboot{a}
	a.cluster.Transport().Handle(methodHasRoot, ics.JSON(func(context.Context, struct{}) (bool, error) {
		select {
		case <-a.rooted:
			return true, nil
		default:
			return false, nil
		}
	}))
	local.Handle(api.MethodRound, api.Limited(true, api.Answers(r.change)))
	a.add(Part{Name: "rolling reboot", Status: r.status, Init: func(ctx context.Context, ready func()) {
		ready()
		r.lead(ctx)
	}})
}

// load returns the round and the revision of its key, or zeros if there has been none.
func (r rollingReboot) load(view registry.View) (round api.Round, revision uint64) {
	if e, err := view.Get(api.KeyRound); err == nil {
		_ = json.Unmarshal(e.Value, &round) // then it counts as finished
		revision = e.Mod
	}
	return round, revision
}

// store replaces the given revision of the round, and returns the new one.
func (r rollingReboot) store(ctx context.Context, round *api.Round, revision uint64) (uint64, error) {
	b, _ := json.Marshal(round) // plain data
	result, err := r.cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(api.KeyRound, revision)},
		registry.PutOp(api.KeyRound, b, 0))
	return result.GetRevision(), err
}

func (r rollingReboot) change(ctx context.Context, p api.RoundParams) (round api.Round, err error) {
	if p.Action == "" {
		round, _ = r.load(r.cluster.Registry().Stale())
		return round, nil
	}
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		var view registry.View
		if view, err = r.cluster.Registry().View(ctx); err != nil {
			break
		}
		current, revision := r.load(view)
		if round, err = drain.Change(current, p); err != nil {
			break
		}
		if _, err = r.store(ctx, &round, revision); !errno.Is(err, errno.Exists) { // or the leader has made progress
			break
		}
	}
	if err == nil {
		err = r.cluster.Barrier(ctx) // for the next request
	}
	return round, err
}

// lead carries out rounds until ctx ends.
func (r rollingReboot) lead(ctx context.Context) {
	c := r.cluster
	for {
		if _, err := c.Revision().Wait(ctx, func(uint64) bool {
			round, _ := r.load(c.Registry().Stale())
			return round.Active()
		}); err != nil {
			return
		}
		if err := r.roll(ctx); err != nil && ctx.Err() == nil {
			r.log.Info("reading the state of the rolling reboot again", "op", "reboot", "err", err)
			_ = retry.Pause(ctx, time.Second) // the loop ends with ctx
		}
	}
}

// roll runs the current round until it is inactive, or an operator changes it.
func (r rollingReboot) roll(ctx context.Context) error {
	c := r.cluster
	view, err := c.Registry().View(ctx)
	if err != nil {
		return err
	}
	round, revision := r.load(view)
	leading := ctx
	ctx, cancel := context.WithCancel(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		defer cancel()
		_, _ = c.Revision().Wait(ctx, func(uint64) bool { // it ends with ctx
			now, _ := r.load(c.Registry().Stale())
			return now.Cancelled
		})
	}()
	defer func() { cancel(); <-watched }()
	roller := drain.Roller{Self: c.Self(), Call: callLocal, HasRoot: r.hasRoot, Lifetime: leading,
		Yield: func(ctx context.Context) error { return c.Yield(ctx, 0) },
		Store: func(ctx context.Context, round *api.Round) (err error) {
			revision, err = r.store(ctx, round, revision)
			return err
		}}
	return roller.Run(ctx, &round)
}

// drainSelf implements control.Orders.Drain.
func (a *assembly) drainSelf(ctx context.Context, force bool) error {
	d := drain.Drainer{Call: callLocal, Force: force,
		Moved: func(m drain.Move) { a.log.Info("migrated a job", "op", "shutdown", "what", m.Describe(false)) }}
	result, err := d.Drain(ctx, a.cluster.Self())
	if err != nil || result.Empty() {
		return err
	}
	result.Logins = nil
	return errors.New(result.Describe(a.cluster.Self())[0])
}

func callLocal(ctx context.Context, method string, params, reply any) error {
	c, err := api.Dial(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	return c.Call(ctx, method, params, reply)
}

func (r rollingReboot) hasRoot(ctx context.Context, n id.Node) bool {
	ctx, cancel := context.WithTimeout(ctx, hasRootTimeout)
	defer cancel()
	has, _ := ics.CallJSON[bool](ctx, r.cluster.Transport(), n, methodHasRoot, struct{}{}) // the caller asks again
	return has
}

// progress implements monitor.Config.Round.
func (r rollingReboot) progress() *api.RoundProgress {
	round, _ := r.load(r.cluster.Registry().Stale())
	return round.Progress()
}

// status reports a stopped round, on the leader.
func (r rollingReboot) status() (p api.PartInfo) {
	round, _ := r.load(r.cluster.Registry().Stale())
	if round.Stopped != "" && r.cluster.Members().Load().Init == r.cluster.Self() {
		p.Wrong = "the rolling reboot has stopped at " + round.Stopped
		p.Todo = "use `ssi reboot --rolling` with --resume or --cancel"
	}
	return p
}
