package service

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// rootIn is where the shared root is; its zero value if there is none.
func rootIn(view registry.View) (root api.RootInfo) {
	if e, err := view.Get(api.KeyRoot); err == nil {
		_ = json.Unmarshal(e.Value, &root) // package cfs says what is wrong with it
	}
	return root
}

// able is those of nodes that take services now.
func able(nodes []id.Node, members *member.View) []id.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n id.Node) bool { return members.Get(n).State != member.Up })
}

// booting returns the members that are coming up, or are UP but not among the nodes that run services.
func booting(nodes []id.Node, members *member.View) (list []id.Node) {
	for _, m := range members.Nodes {
		if m.State == member.ComingUp || m.State == member.Up && !slices.Contains(nodes, m.Node) {
			list = append(list, m.Node)
		}
	}
	return list
}

// load reads the state, and when it was written.
func load(view registry.View) (s api.ServiceState, revision uint64, err error) {
	e, err := view.Get(api.KeyServices)
	if err != nil {
		return clone(s), 0, nil //nolint:nilerr // there is none: the key is valid
	}
	if err := json.Unmarshal(e.Value, &s); err != nil {
		return s, 0, fmt.Errorf("registry key %s: %w", api.KeyServices, err)
	}
	return clone(s), e.Mod, nil
}

// store writes the state, if nobody else did since revision.
func (s *Services) store(ctx context.Context, state api.ServiceState, revision uint64) error {
	b, err := json.Marshal(state)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	done, err := s.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(api.KeyServices, revision)},
		registry.PutOp(api.KeyServices, b, 0))
	if err != nil {
		return fmt.Errorf("publish service placements: %w", err)
	}
	_, err = s.Cluster.Revision().Wait(ctx, func(now uint64) bool { return now >= done.Revision })
	return err
}

// update changes the state, again if another node was first, until change reports that there is nothing to do.
func (s *Services) update(ctx context.Context, change func(*api.ServiceState) (bool, error)) error {
	for view := s.Cluster.Registry().Stale(); ; {
		state, revision, err := load(view)
		if err != nil {
			return err
		}
		if changed, err := change(&state); err != nil || !changed {
			return err
		}
		if err = s.store(ctx, state, revision); !errno.Is(err, errno.Exists) {
			return err
		}
		if view, err = s.Cluster.Registry().View(ctx); err != nil {
			return err
		}
	}
}

// clone is a state that may be changed.
func clone(s api.ServiceState) api.ServiceState {
	s.Nodes, s.Units, s.Held, s.Moved = slices.Clone(s.Nodes), maps.Clone(s.Units), maps.Clone(s.Held),
		maps.Clone(s.Moved)
	s.Failures, s.Resume = slices.Clone(s.Failures), slices.Clone(s.Resume)
	if s.Stopped = maps.Clone(s.Stopped); s.Stopped == nil {
		s.Stopped = map[string]time.Time{}
	}
	if s.Lives = maps.Clone(s.Lives); s.Lives == nil {
		s.Lives = map[id.Node]id.Incarnation{}
	}
	if s.Units == nil {
		s.Units = map[string]api.ServiceUnit{}
	}
	if s.Held == nil {
		s.Held = map[string][]id.Node{}
	}
	if s.Moved == nil {
		s.Moved = map[string]id.Node{}
	}
	if s.Started = maps.Clone(s.Started); s.Started == nil {
		s.Started = map[string]map[id.Node]string{}
	}
	if s.Own = maps.Clone(s.Own); s.Own == nil {
		s.Own = map[id.Node]map[string]api.ServiceUnit{}
	}
	return s
}

func same(a, b api.ServiceState) bool {
	return a.Stamp == b.Stamp && slices.Equal(a.Nodes, b.Nodes) && maps.Equal(a.Units, b.Units) &&
		maps.Equal(a.Moved, b.Moved) && maps.EqualFunc(a.Held, b.Held, slices.Equal) &&
		maps.EqualFunc(a.Own, b.Own, maps.Equal) && maps.EqualFunc(a.Started, b.Started, maps.Equal) &&
		slices.Equal(a.Failures, b.Failures) && maps.Equal(a.Follows, b.Follows) && maps.Equal(a.Stopped, b.Stopped) &&
		slices.Equal(a.Resume, b.Resume) && maps.Equal(a.Lives, b.Lives)
}
