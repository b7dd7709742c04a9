package sysv

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/gate"
	"ssi/internal/id"
)

// These methods have JSON messages. Release e6d5524d lacks them.
const (
	methodWhere    = "ssi.ipc.sysv.Moves/Where"    // object → whereabouts
	methodAnnounce = "ssi.ipc.sysv.Moves/Announce" // announcement → nothing
	methodHosted   = "ssi.ipc.sysv.Moves/Hosted"   // nothing → the objects that the caller has created
	methodDepart   = "ssi.ipc.sysv.Moves/Depart"   // departure → contents
	methodRead     = "ssi.ipc.sysv.Moves/Read"     // extent → extent
	methodRelease  = "ssi.ipc.sysv.Moves/Release"  // departure → release
)

// hintTime is how long the other nodes have to note where an object has gone.
const hintTime = 2 * time.Second

// whereabouts is what a node says about an object.
type whereabouts struct {
	Has        bool   // also during a move
	Token      uint64 // of that move, or 0
	Departures uint64
}

// announcement says that an object is about to move or, if Node is set, that it has moved there.
type announcement struct {
	Object object
	Node   id.Node
	DryRun bool
}

// request calls a method with JSON messages, which must be safe to repeat.
func request[R any](ctx context.Context, s *Service, n id.Node, method string, params any) (reply R, err error) {
	err = s.host.Try(ctx, n, func(ctx context.Context) (err error) {
		reply, err = ics.CallJSON[R](ctx, s.host.Transport, n, method, params)
		return err
	})
	return reply, err
}

// where serves methodWhere.
func (s *Service) where(_ context.Context, o object) (w whereabouts, _ error) {
	s.places.read(func(r *record) {
		m := r.Moves[o]
		if w.Departures = s.places.departures; m.inProgress() {
			w.Has, w.Token = true, m.Token
		} else {
			w.Has = m.Phase == "" && o.describe() != nil
		}
	})
	return w, nil
}

// askWhere asks all other members about an object.
func (s *Service) askWhere(ctx context.Context, o object) (map[id.Node]whereabouts, error) {
	return iod.All(s.host, func(n id.Node) (whereabouts, error) {
		w, err := request[whereabouts](ctx, s, n, methodWhere, o)
		if errno.Is(err, errno.NotFound) { // an earlier release
			err = nil
		}
		return w, err
	})
}

// guess returns the node that probably has an object.
func (s *Service) guess(o object) (n id.Node) {
	if s.places.read(func(r *record) { n = r.Hints[o] }); n == 0 {
		return cmp.Or(o.home(), s.host.Self)
	}
	return n
}

// search returns the node that has an object, or 0. The nodes answer at different times, so the object is missing only
// if two rounds of answers are equal.
func (s *Service) search(ctx context.Context, o object) (found id.Node, _ error) {
	defer func() { s.places.read(func(r *record) { r.hint(o, found) }) }()
	for before := map[id.Node]whereabouts(nil); ; {
		own, _ := s.where(ctx, o)
		if own.Has {
			return s.host.Self, nil
		}
		all, err := s.askWhere(ctx, o)
		for n, w := range all {
			if w.Has {
				return n, nil
			}
		}
		if err != nil {
			return 0, err
		} else if all[s.host.Self] = own; maps.Equal(all, before) {
			return 0, nil
		}
		before = all
	}
}

func (r *record) hint(o object, n id.Node) {
	if r.Hints[o] = n; n == 0 || n == o.home() {
		delete(r.Hints, o)
	}
}

// route calls try for the node that has an object, again whenever that says that the object has moved.
func (s *Service) route(ctx context.Context, c *gate.Call, o object, r *Request,
	try func(id.Node) (*Reply, error)) (reply *Reply, err error) {
	if c.Again {
		if reply, err = s.settleEverywhere(iod.WithCaller(ctx, c.MayWait), r); err != nil || reply.GetDone() {
			return reply, err
		}
	}
	missing := &Reply{Done: true, Value: -int64(unix.EINVAL)}
	for n := s.guess(o); n != 0; {
		if s.host.Life(n).Err() == nil {
			if reply, err = try(n); err != nil || !reply.GetMoved() {
				return reply, err
			}
			missing = reply
		} else if c.Again {
			missing.Value = -int64(unix.EIDRM)
		}
		c.Aside()
		if n, err = s.search(iod.WithCaller(ctx, c.MayWait), o); err != nil {
			return nil, err
		}
	}
	return missing, nil
}

// settleEverywhere returns the result of a call that the previous iod has sent, if its object may have moved since.
func (s *Service) settleEverywhere(ctx context.Context, r *Request) (*Reply, error) {
	announced := false
	if s.places.read(func(r *record) { announced = r.Announced }); !announced {
		return nil, nil
	}
	if _, err := s.host.View(ctx); err != nil {
		return nil, err
	}
	members, _ := s.host.Members()
	replies, err := iod.Among(s.host, members, func(n id.Node) (*Reply, error) {
		reply := &Reply{}
		return reply, s.host.Call(ctx, n, methodSettle, r.head(), reply)
	})
	for _, reply := range replies {
		if reply.GetDone() {
			return reply, nil
		}
	}
	return nil, err
}

// announced serves methodAnnounce.
func (s *Service) announced(_ context.Context, a announcement) (none struct{}, _ error) {
	if a.DryRun {
		return none, nil
	}
	return none, s.places.update(func(r *record) {
		if r.Announced = true; a.Node != 0 {
			r.hint(a.Object, a.Node)
		} else if a.Object.home() == s.host.Self {
			r.Away[a.Object] = true
		}
	})
}

// announce tells all members. It fails if one of them would not find an object that has moved.
func (s *Service) announce(ctx context.Context, a announcement) error {
	_, own := s.announced(ctx, a)
	_, err := iod.All(s.host, func(n id.Node) (struct{}, error) {
		none, err := request[struct{}](ctx, s, n, methodAnnounce, a)
		if errno.Is(err, errno.NotFound) && !errors.Is(err, iod.ErrAbsent) {
			err = refusal("node %d runs an earlier release, and would not find it", n)
		}
		return none, err
	})
	return errors.Join(own, err)
}

// refusal returns the reason why an object cannot move.
func refusal(format string, args ...any) error {
	return errno.New(errno.Invalid, "", 0, format, args...)
}

// The following methods implement shm.Places.

func segmentOf(identifier int32) object { return object{"shm", identifier} }

// Guess returns the node that probably has a segment.
func (s *Service) Guess(identifier int32) id.Node { return s.guess(segmentOf(identifier)) }

// Search returns the node that has a segment, or 0.
func (s *Service) Search(ctx context.Context, identifier int32) (id.Node, error) {
	return s.search(ctx, segmentOf(identifier))
}

// Enter waits while a segment is moving. It returns nil if the segment may be on another node. Otherwise the segment
// stays until leave is called.
func (s *Service) Enter(ctx context.Context, identifier int32) (leave func(), _ error) {
	return s.places.enter(ctx, segmentOf(identifier), nil)
}

// Moving reports whether a segment is arriving or leaving, and whether it has left.
func (s *Service) Moving(identifier int32) (moving, gone bool) {
	m := s.places.moveOf(segmentOf(identifier))
	return m.inProgress(), m.Phase == left
}
