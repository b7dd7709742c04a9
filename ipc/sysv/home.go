package sysv

import (
	"context"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
)

func (s *Service) try(ctx context.Context, r *Request) (*Reply, error) {
	return s.execute(ctx, r, job{})
}

func (s *Service) servePartial(ctx context.Context, r *Request) (*Reply, error) {
	return s.execute(ctx, r, job{partial: true})
}

func (s *Service) wait(ctx context.Context, r *Request, send func(*Reply) error) error {
	reply, err := s.execute(ctx, r, job{wait: true})
	if err != nil {
		return err
	}
	return send(reply)
}

func (s *Service) settle(ctx context.Context, r *Request) (*Reply, error) {
	from := ics.Caller(ctx).Node
	return s.ledger.settle(ctx, s.host.Life(from), callKey{from, r.GetSeq()}, r)
}

// admit is places.enter for the object of an operation. If leave is nil, it returns the reply or an error.
func (s *Service) admit(ctx context.Context, o *operation,
	cancel context.CancelFunc) (leave func(), moved *Reply, err error) {
	k := s.kindOf(o.nr)
	if o.nr == k.get {
		if s.keyMoves(k, int32(o.args[0])) {
			return nil, &Reply{Done: true, Value: -int64(unix.ENOENT), Moved: true}, nil
		}
		return func() {}, nil, nil
	}
	if leave, err = s.places.enter(ctx, object{k.name, int32(o.args[0])}, cancel); leave == nil && err == nil {
		moved = &Reply{Done: true, Value: -int64(unix.EINVAL), Moved: true}
	}
	return leave, moved, err
}

// execute makes one attempt of a call, and completes j for it. If ctx ends while it waits, it is not done.
func (s *Service) execute(ctx context.Context, r *Request, j job) (reply *Reply, err error) {
	from := ics.Caller(ctx).Node
	o, err := newOperation(r)
	if err != nil {
		return nil, errno.New(errno.Invalid, "", s.host.Self, "%w", err)
	}
	if err := s.undo.unchecked.await(ctx, from); err != nil {
		return nil, err
	}
	var cancel context.CancelFunc
	if j.wait { // if the object moves, the caller repeats the call
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
	}
	leave, moved, err := s.admit(ctx, o, cancel)
	if leave == nil {
		return moved, err
	}
	defer leave()
	if o.nr == unix.SYS_SEMCTL { // the set may have arrived meanwhile, and its size matters
		o, _ = newOperation(r)
	}
	if j.partial && !s.admitsPartial(o, r) {
		return &Reply{Refused: true}, nil
	}
	j.operation, j.pid, j.key = o, r.GetPid(), callKey{from, r.GetSeq()}
	j.who = sys.Identity{EUID: r.GetUid(), EGID: r.GetGid(), Groups: r.GetGroups(), Caps: r.GetCaps()}
	if o.changes {
		j.ledger = s.ledger
		var end func(*Reply)
		if ctx, end, err = s.ledger.begin(ctx, s.host.Life(from), j.key, r); err != nil {
			return nil, err
		}
		defer func() { end(reply) }()
	}
	if j.wait && o.nr == unix.SYS_SEMOP {
		var remove func()
		j.waiter, remove = s.waiters.add(j.key)
		defer remove()
	} else if counts(o.nr, int32(o.args[2])) && !s.awaitWaiters(iod.ThroughOutages(ctx), int32(o.args[0])) {
		return &Reply{Done: true, Value: -int64(unix.EIO)}, context.Cause(ctx) // the caller repeats a late call
	}
	run := func(ctx context.Context) (*Reply, error) {
		if o.undo {
			return s.undo.run(ctx, from, r.GetPid(), j)
		}
		return s.deputies.run(ctx, j)
	}
	var g *guest
	if origin := id.PID(r.GetPid()).Home(); j.wait && origin != from && s.host.Life(origin).Err() == nil {
		if g, err = s.guest(r.GetPid(), r.GetUid()); err != nil {
			return nil, err
		}
	}
	if g != nil {
		reply, err = g.wait(ctx, j.waiter, run)
	} else {
		reply, err = run(ctx)
	}
	if reply.GetDone() && reply.GetValue() >= 0 {
		s.last.correct(o, reply)
		if err := s.correct(ctx, o, reply); err != nil {
			return nil, err
		}
	}
	return reply, err
}
