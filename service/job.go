package service

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/netconf"
	"ssi/internal/retry"
)

// job is something that is being done to a service.
type job struct {
	stops  bool
	cancel context.CancelFunc
}

// carryOut begins what is to be done to the services here. The caller holds s.mu.
func (s *Services) carryOut(ctx context.Context, wg *sync.WaitGroup, state *api.ServiceState, leave []string) {
	if !s.serving {
		return
	}
	self, here := s.Cluster.Self(), flagged()
	s.running = 0
	for name, held := range state.Held {
		if !slices.Contains(held, self) {
			continue
		}
		s.running++
		j, busy := s.jobs[name]
		address := s.own.Units[name].Address
		switch gives := slices.Contains(leave, name); {
		case busy && !j.stops && (gives || addressOf(name) != address):
			j.cancel() // it need not get ready any more
		case busy:
		case gives:
			s.begin(ctx, wg, name, true)
		case s.own.unread(state, name):
		case !slices.Contains(here, name) && len(held) > copiesOf(state.Units[name]):
			// others that have it from before end first
		case !slices.Contains(here, name) || addressOf(name) != address:
			if err := errors.Join(extend(s.Cluster.ServingUntil()), dropAddress(addressOf(name)),
				os.WriteFile(flag(name), []byte(address), 0o644)); err != nil {
				s.failed[name] = err
				continue
			}
			s.begin(ctx, wg, name, false)
		}
	}
	if s.running > 0 {
		signal(s.placed)
	}
	strays := slices.DeleteFunc(here, func(name string) bool {
		_, busy := s.jobs[name]
		return busy || slices.Contains(state.Held[name], self)
	})
	if err := end(strays, s.own); err != nil {
		s.Log.Warn("cannot stop services that are placed on other nodes", "op", "service", "err", err)
	}
}

// begin starts or stops a service beside everything else. The caller holds s.mu.
func (s *Services) begin(ctx context.Context, wg *sync.WaitGroup, name string, stops bool) {
	own := s.own
	ctx, cancel := context.WithCancel(ctx)
	s.jobs[name] = job{stops: stops, cancel: cancel}
	delete(s.failed, name)
	what := "start"
	if stops {
		what = "stop"
	}
	s.Log.Info("service job", "op", what, "service", name)
	wg.Go(func() {
		defer cancel()
		var err error
		if stops {
			err = stopHere(ctx, name, own)
		} else {
			err = s.startHere(ctx, name, own)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.jobs, name)
		delete(s.failed, name)
		var still stillRuns
		if stops && !errors.As(err, &still) {
			s.left[name] = true
		}
		if err != nil && ctx.Err() == nil {
			s.failed[name] = fmt.Errorf("%s %s: %w", what, name, err)
			s.Log.Warn("service job failed", "op", what, "service", name, "err", err)
		}
		signal(s.wake)
		signal(s.doubt)
	})
}

// startHere starts a service, with its address as soon as no other machine uses that.
func (s *Services) startHere(ctx context.Context, name string, own found) error {
	if text := own.Units[name].Address; text != "" {
		p, err := parseAddress(text)
		if err != nil {
			return err
		}
		for range retry.Until(ctx, time.Second, lastTry) {
			if err = netconf.TakeFloating(ctx, p); err == nil {
				break
			}
			s.mu.Lock()
			s.failed[name] = fmt.Errorf("start %s: %w", name, err)
			s.mu.Unlock()
			signal(s.wake)
		}
		if err != nil {
			return err
		}
		s.mu.Lock()
		fenced := !s.serving
		s.mu.Unlock()
		if fenced { // meanwhile: another node may have the address now
			return errors.Join(context.Canceled, netconf.DropFloating(p.Addr()))
		}
	}
	return start(ctx, name, own)
}

// stillRuns is the error of a service that does not end.
type stillRuns struct{ error }

// stopHere stops a service; if it does not end by itself, it is killed.
func stopHere(ctx context.Context, name string, own found) error {
	err := stop(ctx, name, own)
	if ctx.Err() != nil { // the next node daemon goes on with it
		return stillRuns{ctx.Err()}
	}
	if kerr := end([]string{name}, own); kerr != nil {
		return stillRuns{kerr}
	}
	return err
}
