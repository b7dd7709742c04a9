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
