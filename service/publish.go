package service

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// prepareTime is how long Prepare may delay a change of the placements.
const prepareTime = 10 * time.Second

// compare writes into the state what this node found in its unit files, if that is news, or has systemd read them
// again.
func (s *Services) compare(ctx context.Context, wg *sync.WaitGroup, now time.Time, next *api.ServiceState, own found,
	root api.RootInfo) {
	f := &s.files
	if _, placed := next.Units[api.ServiceOthers]; root.Node != 0 && placed != root.Outside {
		next.Stamp = "" // the same files are on another disk
	}
	fresh := next.Stamp == "" || f.read != "" && f.read != own.Stamp
	if f.read != own.Stamp {
		f.read, f.disputes = own.Stamp, 0
	}
	if next.Stamp == own.Stamp {
		f.other, f.disputes = "", 0
		return
	}
	if f.other != next.Stamp {
		f.other, f.since, f.asked = next.Stamp, now, false
	}
	if !fresh && now.Sub(f.since) >= settleTime {
		if !f.asked {
			f.asked, f.since = true, now
			wg.Go(func() {
				if err := s.reload(ctx); err != nil && ctx.Err() == nil {
					s.Log.Warn("systemd did not reload its unit files", "op", "service", "err", err)
				}
				signal(s.wake)
			})
			return
		}
		f.disputes++
		fresh = f.disputes <= maxDisputes
	}
	if !fresh {
		return
	}
	if err := s.prepare(ctx, wg); err != nil && ctx.Err() == nil {
		s.Log.Warn("log directories of services may be missing on other nodes", "op", "service", "err", err)
	}
	units := maps.Clone(own.Units)
	if root.Outside {
		units[api.ServiceOthers] = api.ServiceUnit{Place: PlaceInit}
	}
	home := next.Held[api.ServiceOthers]
	if !root.Outside && slices.Contains(next.Nodes, root.Node) {
		home = []id.Node{root.Node}
	}
	for name := range units { // what had no place until now may run there
		if _, known := next.Units[name]; !known && name != api.ServiceOthers {
			for _, n := range home {
				hold(next, name, n, true)
			}
		}
	}
	next.Stamp, next.Units = own.Stamp, units
	for _, others := range next.Own {
		for name, u := range others {
			if _, known := units[name]; !known {
				units[name] = u
			}
		}
	}
}

// prepare calls Prepare, and waits for at most prepareTime. Its file system calls cannot be cancelled, so a late call
// continues in the background.
func (s *Services) prepare(ctx context.Context, wg *sync.WaitGroup) error {
	wait, cancel := context.WithTimeoutCause(ctx, prepareTime, fmt.Errorf("not finished after %v", prepareTime))
	defer cancel()
	done := make(chan error, 1)
	select {
	case s.preparing <- struct{}{}:
		wg.Go(func() {
			done <- s.Prepare(ctx)
			<-s.preparing
		})
	case <-wait.Done():
	}
	select {
	case err := <-done:
		return err
	case <-wait.Done():
		return context.Cause(wait)
	}
}
