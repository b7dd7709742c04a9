package service

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"ssi/internal/api"
	"ssi/internal/retry"
)

// stopGrace is how long a stop request may take from its record to systemd.
const stopGrace = 10 * time.Second

// reportRequest tells the node daemon which units systemctl is about to stop and start.
func reportRequest(ctx context.Context, p api.ServiceRequestParams) (err error) {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	for range retry.Until(ctx, firstTry, time.Second) { // the daemon may be restarting
		var c *api.Client
		if c, err = api.Dial(ctx); err != nil {
			continue
		}
		err = c.Call(ctx, api.MethodServiceRequest, p, &struct{}{})
		if _ = c.Close(); err == nil {
			break
		}
	}
	return err
}

// recordRequest updates api.ServiceState.Stopped.
func (s *Services) recordRequest(ctx context.Context, p api.ServiceRequestParams) error {
	if err := s.Cluster.Barrier(ctx); err != nil { // another node may just have recorded a stop
		return err
	}
	return s.update(ctx, func(state *api.ServiceState) (bool, error) {
		before := maps.Clone(state.Stopped)
		for _, unit := range p.Start {
			delete(state.Stopped, unit)
		}
		for _, unit := range p.Stop {
			state.Stopped[unit] = time.Now().UTC()
		}
		dropOutdatedStops(state)
		return !maps.Equal(before, state.Stopped), nil
	})
}

// hasStopped reports whether a unit of a service was stopped by hand.
func hasStopped(s *api.ServiceState, name string) bool {
	return slices.ContainsFunc(kinds(), func(kind string) bool { return !s.Stopped[name+kind].IsZero() })
}

// dropOutdatedStops keeps the records of the units whose start depends on the cluster.
func dropOutdatedStops(s *api.ServiceState) {
	maps.DeleteFunc(s.Stopped, func(unit string, _ time.Time) bool {
		u, placed := s.Units[stem(unit)]
		return !placed || u.Place == PlaceEvery
	})
}

// forgetStops removes the records of those units of the named services that run nevertheless. A socket, a dependency
// or a D-Bus client may have started them, or systemd has refused the stop.
func (s *Services) forgetStops(ctx context.Context, c *dbus.Conn, names []string) error {
	s.mu.Lock()
	stopped := s.stopped
	s.mu.Unlock()
	units := slices.DeleteFunc(slices.Collect(maps.Keys(stopped)), func(unit string) bool {
		return !slices.Contains(names, stem(unit)) || time.Since(stopped[unit]).Abs() < stopGrace
	})
	if len(units) == 0 {
		return nil
	}
	running, err := c.ListUnitsByPatternsContext(ctx, []string{"active"}, units)
	running = slices.DeleteFunc(running, func(u dbus.UnitStatus) bool { return u.JobId != 0 })
	if err != nil || len(running) == 0 {
		return err
	}
	return s.update(ctx, func(state *api.ServiceState) (changed bool, _ error) {
		for _, u := range running {
			if state.Stopped[u.Name].Equal(stopped[u.Name]) {
				delete(state.Stopped, u.Name)
				changed = true
			}
		}
		return changed, nil
	})
}
