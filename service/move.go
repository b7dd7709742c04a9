package service

import (
	"context"
	"slices"

	"github.com/coreos/go-systemd/v22/dbus"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// move notes where somebody wants a service and its group.
func (s *Services) move(ctx context.Context, p api.ServiceMoveParams) error {
	return s.update(ctx, func(state *api.ServiceState) (bool, error) {
		p.Service = leaderOf(state, p.Service)
		if err := s.checkMove(state, p.Service, p.Node); err != nil {
			return false, err
		}
		for i, f := range state.Failures {
			if leaderOf(state, f.Service) == p.Service { // this move replaces the failovers
				state.Failures[i].MovedTo = 0
			}
		}
		if state.Moved[p.Service] = p.Node; p.Node == 0 {
			delete(state.Moved, p.Service)
		}
		return true, nil
	})
}

// checkMove returns an error if a service cannot be moved to a node, which may be 0.
func (s *Services) checkMove(state *api.ServiceState, name string, to id.Node) error {
	name = leaderOf(state, name)
	u, ok := state.Units[name]
	if !ok {
		return errno.New(errno.NotFound, "move", 0,
			"%s is not placed by the cluster; run `ssi service place %s any` first",
			name, name)
	}
	if place, err := ParsePlace(u.Place); err != nil || place.Kind != PlaceAny && place.Kind != PlaceInit {
		return errno.New(errno.Invalid, "move", 0,
			"%s sets the fixed placement %q; change it with `ssi service place`", u.From, u.Place)
	}
	if to != 0 && !slices.Contains(able(state.Nodes, s.Cluster.Members().Load()), to) {
		return errno.New(errno.Unavailable, "move", to,
			"the node is not accepting placed services now")
	}
	if to != 0 && !agrees(state, name, to) {
		return errno.New(errno.Unavailable, "move", to,
			"%s is not installed on that node, or its placement there is missing or different", name)
	}
	return nil
}

// noteActive remembers which units of the leaving services run. Every stop job calls it before it stops anything,
// because one job's stop can propagate to the units of another.
func (s *Services) noteActive(ctx context.Context, own found, leaving []string) error {
	return systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
		units, err := c.ListUnitsFilteredContext(ctx, []string{"active", "reloading"})
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, u := range units {
			name := stem(u.Name)
			if own.placed(u.Name) && slices.Contains(leaving, name) && u.JobType != "stop" &&
				!slices.Contains(s.wasActive[name], u.Name) {
				s.wasActive[name] = append(s.wasActive[name], u.Name)
			}
		}
		return err
	})
}

// handOver gives up the services that have stopped on this node, and updates state.Resume.
func (s *Services) handOver(state *api.ServiceState, left []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range left {
		hold(state, name, s.Cluster.Self(), false)
		state.Resume = append(state.Resume, s.wasActive[name]...)
	}
	slices.Sort(state.Resume)
	state.Resume = slices.DeleteFunc(slices.Compact(state.Resume), func(unit string) bool {
		u, placed := state.Units[stem(unit)]
		return !placed || u.Place == PlaceEvery || len(state.Started[stem(unit)]) >= copiesOf(u)
	})
}
