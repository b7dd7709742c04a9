package service

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"ssi/internal/api"
)

// reviewTime is how often a node asks systemd whether a service runs that it could not start.
const reviewTime = 2 * time.Second

// tellStarts writes into the state what came of the starts on this node.
func (s *Services) tellStarts(state *api.ServiceState) {
	self, here := s.Cluster.Self(), flagged()
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, held := range state.Held {
		_, busy := s.jobs[name]
		switch err := s.failed[name]; {
		case !slices.Contains(held, self):
		case err != nil:
			noteStart(state, name, self, err.Error(), true)
		default:
			noteStart(state, name, self, "", !busy && slices.Contains(here, name))
		}
	}
}

// review forgets failures that are over, until ctx ends: of services that people have mended and started, and of those
// that run elsewhere now. To systemd a service that was fenced has failed, and its node would be "degraded" for ever.
func (s *Services) review(ctx context.Context) {
	for again := (<-chan time.Time)(nil); ; {
		select {
		case <-ctx.Done():
			return
		case <-s.doubt:
		case <-again:
		}
		own, err := loadFound()
		if again = nil; err != nil {
			continue // this node has no services
		}
		err = systemd(ctx, func(ctx context.Context, c *dbus.Conn) error { return s.forgetFailures(ctx, c, own) })
		s.mu.Lock()
		if err != nil || len(s.failed) > 0 {
			again = time.After(reviewTime)
		}
		s.mu.Unlock()
	}
}

func (s *Services) forgetFailures(ctx context.Context, c *dbus.Conn, own found) error {
	units, err := c.ListUnitsFilteredContext(ctx, []string{"active", "failed"})
	if err != nil {
		return err
	}
	here, works := flagged(), map[string]bool{}
	for _, u := range units {
		name := own.owner(u.Name)
		unit, placed := own.Units[name]
		once := placed && unit.Place != PlaceEvery || name == api.ServiceOthers
		if _, seen := works[name]; !seen || u.ActiveState == "failed" {
			works[name] = u.ActiveState == "active"
		}
		if u.ActiveState == "failed" && once && !slices.Contains(here, name) {
			err = errors.Join(err, c.ResetFailedUnitContext(ctx, u.Name))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	before := len(s.failed)
	maps.DeleteFunc(s.failed, func(name string, _ error) bool {
		_, busy := s.jobs[name]
		return !busy && (works[name] || !slices.Contains(here, name))
	})
	if len(s.failed) != before {
		signal(s.wake)
	}
	return err
}
