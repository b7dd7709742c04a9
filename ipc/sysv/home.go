package sysv

import (
	"context"

	"ssi/cluster/ics"
	"ssi/internal/errno"
	"ssi/internal/sys"
)

func (s *Service) try(ctx context.Context, r *Request) (*Reply, error) {
	return s.execute(ctx, r, false)
}

func (s *Service) wait(ctx context.Context, r *Request, send func(*Reply) error) error {
	reply, err := s.execute(ctx, r, true)
	if err != nil {
		return err
	}
	return send(reply)
}

func (s *Service) settle(ctx context.Context, r *Request) (*Reply, error) {
	from := ics.Caller(ctx).Node
	return s.ledger.settle(ctx, s.host.Life(from), callKey{from, r.GetSeq()}, r.GetAttempt())
}

// execute makes one attempt of a call. If ctx ends while it waits, it is not done.
func (s *Service) execute(ctx context.Context, r *Request, wait bool) (reply *Reply, err error) {
	from := ics.Caller(ctx).Node
	o, err := newOperation(r)
	if err != nil {
		return nil, errno.New(errno.Invalid, "", s.host.Self, "%w", err)
	}
	if o.changes {
		var end func(*Reply)
		if ctx, end, err = s.ledger.begin(ctx, s.host.Life(from), callKey{from, r.GetSeq()}, r); err != nil {
			return nil, err
		}
		defer func() { end(reply) }()
	}
	j := job{operation: o, wait: wait,
		who: sys.Identity{EUID: r.GetUid(), EGID: r.GetGid(), Groups: r.GetGroups(), Caps: r.GetCaps()}}
	switch {
	case o.undo:
		reply, err = s.undo.run(ctx, from, r.GetPid(), j)
	case !wait && o.anybodys(j.who):
		reply = o.make(false)
	default:
		reply, err = s.deputies.run(ctx, j)
	}
	if reply.GetDone() && reply.GetValue() >= 0 {
		s.last.note(o, r.GetPid(), reply)
		s.correct(ctx, o, reply)
	}
	return reply, err
}
