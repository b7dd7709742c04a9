package sysv

import (
	"bytes"
	"context"
	"maps"
	"os"
	"time"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// Below the node, an identifier has 9 bits that the kernel takes as they are (the turn), and 15 where it begins to
// look for a free index (ipc_idr_alloc in ipc/util.c). It has 32,000 objects at most.
const (
	turns, indexBits = 1 << 9, 15
	// reservedTurn is used when another turn could repeat the identifier of an object that is away. Objects that have
	// it never move.
	reservedTurn = turns - 1
	// bands is the number of index ranges. An object can move only if its index is free on the target, so each node
	// prefers its own range.
	bands = 16
	// crowded is the index above which the ranges are given up, so that the kernel's limit can be reached.
	crowded = 24000
	// learnTime is how long after the start of iod a creation waits until it is known which objects are away.
	learnTime = 2 * time.Second
)

func indexOf(identifier int32) int32 { return identifier & (1<<indexBits - 1) }

func turnOf(identifier int32) int32 { return identifier >> indexBits % turns }

// nextIdentifier returns the identifier for the object with the number made. highest is the kernel's highest index,
// and away that of the node's objects that may be elsewhere, or -1. An identifier returns after almost 2^18 others.
func nextIdentifier(self id.Node, made uint32, highest, away int32, known bool) uint32 {
	turn, index := made%reservedTurn, made/reservedTurn%turns
	if !known || away >= 0 && max(highest, away) >= crowded {
		turn, index = reservedTurn, made%turns
	} else if highest < crowded {
		index = max(index+(uint32(self)-1)%bands*turns, uint32(away+1))
	}
	return uint32(self)<<call.HomeShift | turn<<indexBits | index
}

// next returns the identifier for a new object. The caller has k.turn.
func (s *Service) next(ctx context.Context, k *kind) uint32 {
	ctx, cancel := context.WithDeadline(ctx, s.clock.began.Add(learnTime))
	defer cancel()
	if s.places.await(ctx, func() bool { return s.places.Known }) == nil {
		s.places.mu.Unlock()
	}
	away, known := int32(-1), false
	s.places.read(func(r *record) {
		known = r.Known
		for o := range r.Away {
			if o.kind == k.name {
				away = max(away, indexOf(o.identifier))
			}
		}
	})
	k.made++
	const infoSize = 72 // the largest structure of IPC_INFO
	return nextIdentifier(s.host.Self, k.made, int32(k.control(0, call.IPCInfo, make([]byte, infoSize))), away, known)
}

// hosted serves methodHosted. It includes the objects that move during the call.
func (s *Service) hosted(ctx context.Context, _ struct{}) (all []object, _ error) {
	home, found := ics.Caller(ctx).Node, map[object]bool{}
	note := func(r *record) {
		for o, m := range r.Moves {
			found[o] = found[o] || m.inProgress()
		}
	}
	s.places.read(note)
	for _, k := range s.kinds {
		text, err := os.ReadFile("/proc/sysvipc/" + k.name)
		if err != nil {
			return nil, err
		}
		for line := range bytes.Lines(text) {
			found[object{k.name, int32(column(line, columnID))}] = true
		}
	}
	for o, is := range found {
		if is && o.home() == home {
			all = append(all, o)
		}
	}
	return all, nil
}

// askHosted returns the objects of this node that some other nodes have.
func (s *Service) askHosted(ctx context.Context, nodes []id.Node) (map[id.Node][]object, error) {
	return iod.Among(s.host, nodes, func(n id.Node) ([]object, error) {
		all, err := request[[]object](ctx, s, n, methodHosted, struct{}{})
		if errno.Is(err, errno.NotFound) { // an earlier release
			err = nil
		}
		return all, err
	})
}

// learnAway asks each member once which objects of this node it has, until ctx ends. Later moves are announced.
func (s *Service) learnAway(ctx context.Context) {
	asked := map[id.Node]context.Context{} // has their lives
	for s.host.AwaitMembership(ctx) == nil {
		members, changed := s.host.Members()
		lives := map[id.Node]context.Context{}
		var fresh []id.Node
		for _, n := range members {
			if lives[n] = s.host.Life(n); n != s.host.Self && asked[n] != lives[n] {
				fresh = append(fresh, n)
			}
		}
		hosted, err := s.askHosted(ctx, fresh)
		if err != nil {
			if retry.Pause(ctx, time.Second) != nil {
				return
			}
			continue
		}
		if len(fresh) > 0 || len(asked) == 0 {
			s.complain(s.places.update(func(r *record) {
				r.Known = true
				for _, all := range hosted {
					for _, o := range all {
						r.Away[o] = true
					}
				}
			}))
		}
		maps.Copy(asked, lives)
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// complain logs an error of places.update.
func (s *Service) complain(err error) {
	if err != nil {
		s.host.Log.Error("the places of System V objects will not survive a restart of iod", "op", "sysv", "err", err)
	}
}
