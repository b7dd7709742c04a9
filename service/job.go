package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/netconf"
	"ssi/internal/retry"
)

// The operations of jobs, as messages name them.
const (
	opStart   = "start"
	opStop    = "stop"
	opRestart = "restart"
	opCancel  = "cancel the start of"
	opAddress = "restore the address of"
)

// systemd sends every signal to every connection, so the cost of concurrent jobs is quadratic. A job therefore needs
// one of jobSlots. It gives that up after slotTime, so that slow services do not hold up the others.
const (
	jobSlots = 4
	slotTime = 2 * time.Second
)

// takeSlot waits for one of jobSlots, or until ctx ends.
func (s *Services) takeSlot(ctx context.Context) (release func()) {
	select {
	case s.slots <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	timer := time.AfterFunc(slotTime, func() { <-s.slots })
	return func() {
		if timer.Stop() {
			<-s.slots
		}
	}
}

// job is something that is being done to a service.
type job struct {
	op     string
	cancel context.CancelFunc
	done   <-chan struct{}
}

// carryOut begins what is to be done to the services here. The caller holds s.mu.
func (s *Services) carryOut(ctx context.Context, wg *sync.WaitGroup, state *api.ServiceState, leave []string) {
	if !s.serving {
		return
	}
	self, here := s.Cluster.Self(), flagged()
	s.running = 0
	s.selectMonitored(state, leave)
	for _, name := range startSequence(state) {
		held := state.Held[name]
		if !slices.Contains(held, self) {
			continue
		}
		s.running++
		j, busy := s.jobs[name]
		leader, leaderBusy := s.jobs[state.Follows[name]]
		own, address := s.own, s.own.Units[name].Address
		switch gives := slices.Contains(leave, name); {
		case busy && j.op != opStop && j.op != opCancel && (gives || addressOf(name) != address):
			j.cancel() // it need not get ready any more
		case busy:
		case s.left[name]: // the next look gives it up, and then another node may start it
		case gives:
			s.begin(ctx, wg, name, opStop, func(ctx context.Context) error {
				defer s.takeSlot(ctx)()
				return errors.Join(s.noteActive(ctx, own, leave), stopHere(ctx, name, own, leave))
			})
		case s.own.unread(state, name):
		case !slices.Contains(here, name) && len(held) > copiesOf(state.Units[name]):
			// others that have it from before end first
		case !slices.Contains(here, name) && hasStopped(state, name) &&
			slices.ContainsFunc(Group(state, name), func(member string) bool { return s.jobs[member].done != nil }):
			// with its flag, the start of another member could pull it in
		case !slices.Contains(here, name) && hasStopped(state, name) && !s.unqueued[name]:
			s.unqueued[name] = true
			s.begin(ctx, wg, name, opCancel, func(ctx context.Context) error {
				return cancelStarts(ctx, own.units(name), state.Stopped)
			})
		case !slices.Contains(here, name) || addressOf(name) != address:
			if err := errors.Join(extend(s.Cluster.ServingUntil()), dropAddress(addressOf(name)),
				os.WriteFile(flag(name), []byte(address), 0o644)); err != nil {
				s.failed[name] = err
				continue
			}
			s.begin(ctx, wg, name, opStart, func(ctx context.Context) error {
				if leaderBusy { // the leader's address comes first
					select {
					case <-leader.done:
					case <-ctx.Done():
					}
				}
				return s.startHere(ctx, name, own, state.Resume)
			})
		default:
			s.repair(ctx, wg, name, address)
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

// startSequence returns the held services: leaders, then followers, and then those that stay stopped.
func startSequence(state *api.ServiceState) []string {
	rank := func(name string) int {
		if hasStopped(state, name) {
			return 2
		} else if state.Follows[name] != "" {
			return 1
		}
		return 0
	}
	return slices.SortedFunc(maps.Keys(state.Held), func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
}

// selectMonitored updates s.health to the placed services that stay on this node. The caller holds s.mu.
func (s *Services) selectMonitored(state *api.ServiceState, leave []string) {
	stays := func(name string) bool {
		return slices.Contains(state.Held[name], s.Cluster.Self()) && !slices.Contains(leave, name)
	}
	maps.DeleteFunc(s.health, func(name string, _ *health) bool { return !stays(name) })
	for name := range s.own.Units {
		if s.health[name] == nil && stays(name) {
			s.health[name] = &health{}
			signal(s.suspicion)
		}
	}
}

// repair begins the job that an unhealthy service needs now, if any. The caller holds s.mu.
func (s *Services) repair(ctx context.Context, wg *sync.WaitGroup, name, address string) {
	switch h := s.health[name]; {
	case h == nil:
	case h.addressLost:
		h.addressLost = false
		s.begin(ctx, wg, name, opAddress, func(ctx context.Context) error {
			return s.takeAddress(ctx, name, opAddress, address)
		})
	case h.restartDue(time.Now()):
		failedRun := h.failedRun
		h.restartAt = time.Time{}
		s.begin(ctx, wg, name, opRestart, func(ctx context.Context) error { return restart(ctx, name, failedRun) })
	}
}

// begin runs a job in the background. The caller holds s.mu.
func (s *Services) begin(ctx context.Context, wg *sync.WaitGroup, name, what string, run func(context.Context) error) {
	ctx, cancel := context.WithCancel(ctx)
	stops := what == opStop
	s.jobs[name] = job{op: what, cancel: cancel, done: ctx.Done()}
	s.jobChanges++
	if s.Log.Info("service job", "op", what, "service", name); what == opRestart {
		what = opStart // a failed start stays visible until it is repaired
	} else {
		delete(s.failed, name)
	}
	wg.Go(func() {
		defer cancel()
		err := run(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.jobChanges++
		delete(s.jobs, name)
		delete(s.failed, name)
		var still stillRuns
		if stops && !errors.As(err, &still) {
			s.left[name] = true
		}
		if err != nil && ctx.Err() == nil {
			s.failed[name] = fmt.Errorf("%s %s: %w", what, name, err)
			s.Log.Warn("service job failed", "op", what, "service", name, "err", err)
			if what == opStart {
				s.suspect(name, failure{cause: "start " + err.Error(), fatal: true, restart: true}, false)
			}
		}
		signal(s.suspicion)
		signal(s.wake)
		signal(s.doubt)
	})
}

// startHere starts a service, with its address as soon as no other machine uses that.
func (s *Services) startHere(ctx context.Context, name string, own found, resume []string) error {
	if err := s.takeAddress(ctx, name, opStart, own.Units[name].Address); err != nil {
		return err
	}
	defer s.takeSlot(ctx)()
	s.mu.Lock() // this also waits until carryOut has written the flags of the whole group
	stopped := s.stopped
	s.mu.Unlock()
	return start(ctx, name, own, stopped, resume)
}

// takeAddress gives this node the address of a service, if it has one. It tries until ctx ends.
func (s *Services) takeAddress(ctx context.Context, name, what, address string) error {
	if address == "" {
		return nil
	}
	p, err := parseAddress(address)
	if err != nil {
		return err
	}
	due := time.Now().Add(linkGrace)
	for range retry.Until(ctx, time.Second, lastTry) {
		if err = netconf.TakeFloating(ctx, p); err == nil {
			break
		}
		s.mu.Lock()
		if s.failed[name] = fmt.Errorf("%s %s: %w", what, name, err); time.Now().After(due) && ctx.Err() == nil {
			due = time.Now().Add(linkRetry)
			s.suspect(name, failure{cause: err.Error(), fatal: true}, what == opStart)
		}
		s.mu.Unlock()
		signal(s.wake)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	fenced := !s.serving || !isFlagged(name)
	s.mu.Unlock()
	if fenced { // meanwhile: another node may have the address now
		return errors.Join(context.Canceled, netconf.DropFloating(p.Addr()))
	}
	return nil
}

// stillRuns is the error of a service that does not end.
type stillRuns struct{ error }

// stopHere stops a service; if it does not end by itself, it is killed.
func stopHere(ctx context.Context, name string, own found, leaving []string) error {
	err := stop(ctx, name, own, leaving)
	if ctx.Err() != nil { // the next node daemon goes on with it
		return stillRuns{ctx.Err()}
	}
	if kerr := end([]string{name}, own); kerr != nil {
		return stillRuns{kerr}
	}
	return err
}
