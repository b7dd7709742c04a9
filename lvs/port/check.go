package port

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"ssi/internal/retry"
)

const (
	// checkTime is the pause between rounds of checks, and how long a connection may take.
	checkTime = time.Second
	maxChecks = 32
)

// check connects to the listeners that ask for it, until ctx ends. One is failing when it has refused twice in a row.
func (s *Service) check(ctx context.Context) {
	defer s.note(func() { s.failing = nil })
	var before map[netip.AddrPort]bool
	for retry.Pause(ctx, checkTime) == nil {
		s.mu.Lock()
		checked, was := s.checked, s.failing
		s.mu.Unlock()
		errs := refusals(ctx, checked)
		if ctx.Err() != nil {
			return
		}
		refused, failing := map[netip.AddrPort]bool{}, map[netip.AddrPort]bool{}
		for i, at := range checked {
			if errs[i] == nil {
				continue
			}
			if refused[at] = true; before[at] {
				failing[at] = true
			}
			if before[at] && !was[at] {
				s.c.Log.Warn("a listener is not accepting connections; none are forwarded to it until it recovers",
					"op", "ports",
					"port", at.Port(), "err", errs[i])
			}
		}
		if before = refused; !maps.Equal(failing, was) {
			s.note(func() { s.failing = failing })
		}
	}
}

// refusals has for each address why it takes no connection, or nil.
func refusals(ctx context.Context, all []netip.AddrPort) []error {
	errs := make([]error, len(all))
	var g errgroup.Group
	g.SetLimit(maxChecks)
	for i, at := range all {
		g.Go(func() error {
			c, err := (&net.Dialer{Timeout: checkTime}).DialContext(ctx, "tcp", at.String())
			if errs[i] = err; err == nil {
				_ = c.Close() // nothing was written
			}
			return nil
		})
	}
	_ = g.Wait() // always nil
	return errs
}
