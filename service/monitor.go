package service

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"ssi/internal/netconf"
	"ssi/internal/retry"
)

const (
	// monitorInterval is the time between two inspections of the placed services. A signal from systemd about a
	// failed unit causes one at once.
	monitorInterval = time.Second
	// inspectTimeout limits the requests to systemd in one inspection.
	inspectTimeout = 30 * time.Second
	// maxSignals is the number of unread signals from systemd. Further ones are dropped.
	maxSignals = 256
)

// monitor watches the services that are placed on this node, until ctx ends.
func (s *Services) monitor(ctx context.Context) {
	for {
		if len(s.monitored()) > 0 {
			s.Log.Debug("monitoring has ended", "op", "service", "err", s.monitorConnection(ctx))
			_ = retry.Pause(ctx, monitorInterval)
		} else {
			select {
			case <-ctx.Done():
			case <-s.suspicion:
			}
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// monitored returns the services that are placed on this node.
func (s *Services) monitored() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.health))
}

// monitorConnection inspects the services until none is left or systemd fails to answer.
func (s *Services) monitorConnection(ctx context.Context) error {
	c, err := dbus.NewConnection(func() (*godbus.Conn, error) { return dial(ctx) })
	if err != nil {
		return err
	}
	var checks sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	defer func() { cancel(); checks.Wait(); c.Close() }()
	signals := make(chan *dbus.PropertiesUpdate, maxSignals)
	c.SetPropertiesSubscriber(signals, make(chan error)) // errors are dropped; the ticker covers lost signals
	tick := time.NewTicker(monitorInterval)
	defer tick.Stop()
	var adopted []string
	for names := s.monitored(); len(names) > 0; names = s.monitored() {
		if !slices.Equal(names, adopted) {
			adopted = adopt(ctx, c, names)
		}
		if err := s.inspect(ctx, c, names); err != nil {
			return err
		}
		s.startChecks(ctx, c, &checks)
		for due := false; !due; {
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case update := <-signals:
				state := update.Changed["SubState"].Value()
				due = state == "failed" || state == "auto-restart"
			case <-s.suspicion:
				due = true
			case <-tick.C:
				due = true
			}
		}
	}
	return nil
}

// inspect updates the health of the named services. If all are healthy, it makes one request to systemd.
func (s *Services) inspect(ctx context.Context, c *dbus.Conn, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	s.inspectAddresses()
	crashed, err := c.ListUnitsFilteredContext(ctx, []string{"failed", "auto-restart"})
	for _, u := range crashed {
		if isCheckUnit(u.Name) { // systemd keeps one that was removed while it ran
			_ = c.ResetFailedUnitContext(ctx, u.Name) // the others are gone by now
		}
	}
	for _, name := range names {
		if err == nil {
			listed := slices.ContainsFunc(crashed, func(u dbus.UnitStatus) bool { return u.Name == name+".service" })
			err = s.inspectUnit(ctx, c, name, listed)
		}
	}
	if err != nil {
		return err
	}
	return s.forgetStops(ctx, c, names)
}

// inspectUnit reads the state of a service that may be unhealthy, and wakes Run if it has work to do.
func (s *Services) inspectUnit(ctx context.Context, c *dbus.Conn, name string, crashed bool) error {
	s.mu.Lock()
	h, jobs := s.health[name], s.jobChanges
	_, busy := s.jobs[name]
	doubtful := h != nil && (h.suspected != nil || !busy && (crashed || h.trouble() != "" || h.recovering()))
	if s.mu.Unlock(); !doubtful {
		return nil
	}
	u, err := readUnit(ctx, c, name)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || !s.serving || !isFlagged(name) { // fencing kills a service
		return err
	} else if jobs != s.jobChanges { // u may be outdated
		signal(s.suspicion)
		return nil
	}
	if !s.own.Own && s.own.Groups[name] != "" { // a broken client must not make the service that it uses move
		u.enabled = u.part
	}
	if unit := name + ".service"; s.own.onEveryNode(unit) && !s.stopped[unit].IsZero() {
		u.wanted = false // its watchUnit may have missed the stop
	}
	before := h.confirmed
	if h.observeUnit(u); h.confirmed != before {
		s.Log.Warn("service failed", "op", "service", "service", name, "err", h.confirmed.cause)
	}
	if h.confirmed != nil || h.restartDue(time.Now()) {
		signal(s.wake)
	}
	return nil
}

// inspectAddresses checks the addresses of the services that have finished starting.
func (s *Services) inspectAddresses() {
	wanted := map[string]netip.Addr{}
	s.mu.Lock()
	jobs := s.jobChanges
	for name, h := range s.health {
		if _, busy := s.jobs[name]; s.own.Units[name].Address == "" {
			h.linkDue, h.linkProblem = time.Time{}, ""
		} else if !busy {
			p, _ := parseAddress(s.own.Units[name].Address) // the generator has checked it
			wanted[name] = p.Addr()
		}
	}
	if s.mu.Unlock(); len(wanted) == 0 {
		return
	}
	links, err := netconf.AddressLinks()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || jobs != s.jobChanges { // the next inspection tries again
		return
	}
	for name, address := range wanted {
		if h := s.health[name]; h != nil {
			up, present := links[address]
			if h.observeAddress(address.String(), present, up, time.Now()); !present {
				signal(s.wake)
			}
		}
	}
}

// startChecks starts the health checks that are due, at most one for each service.
func (s *Services) startChecks(ctx context.Context, c *dbus.Conn, checks *sync.WaitGroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	for name, h := range s.health {
		check := s.own.Checks[name]
		if _, busy := s.jobs[name]; check.Target == "" {
			h.checkProblem = ""
		} else if !busy && !h.checking && !now.Before(h.checkAt) {
			h.checking, h.checkAt = true, now.Add(check.interval()-monitorInterval/2)
			checks.Go(func() { s.runCheck(ctx, c, name, h, check) })
		}
	}
}

// runCheck checks a service if it is active. A connection could otherwise start it through its socket unit.
func (s *Services) runCheck(ctx context.Context, c *dbus.Conn, name string, h *health, check Check) {
	var failed error
	u, err := readActivation(ctx, c, name)
	active := err == nil && u.active == "active"
	if active {
		if failed = check.run(ctx, c, name); failed != nil {
			u, err = s.readWithParts(ctx, c, name)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.checking = false; active && err == nil {
		if h.observeCheck(failed, u); h.suspected != nil {
			signal(s.suspicion)
		}
	}
}

// readWithParts is readUnit for a failed check. The check may depend on the placed units that the service starts on
// this node, as that of postgresql depends on its instances.
func (s *Services) readWithParts(ctx context.Context, c *dbus.Conn, name string) (unitState, error) {
	u, err := readUnit(ctx, c, name)
	if err != nil {
		return u, err
	}
	s.mu.Lock()
	own, stopped := s.own, s.stopped
	s.mu.Unlock()
	for units, i := []string{name + ".service"}, 0; i < len(units); i++ {
		all, err := c.GetUnitPropertiesContext(ctx, units[i])
		if err != nil {
			return u, fmt.Errorf("read the state of %s: %w", units[i], err)
		}
		u.busy = u.busy || hasJob(all)
		if i > 0 && all["ActiveState"] != "active" && !stopped[units[i]].IsZero() {
			u.stoppedPart = stem(units[i])
		}
		for _, d := range dependencies() {
			parts, _ := all[d.name].([]string)
			for _, part := range parts {
				here := own.placed(part) && isFlagged(stem(part))
				if d.forward&starts != 0 && here && !slices.Contains(units, part) {
					units = append(units, part)
				}
			}
		}
	}
	return u, nil
}

// suspect reports a failure that a job has noticed. The caller holds s.mu.
func (s *Services) suspect(name string, f failure, starting bool) {
	if h := s.health[name]; h != nil {
		h.suspected, h.starting = &f, starting
		signal(s.suspicion)
	}
}

// confirmedFailures returns the failures that are not in the registry yet.
func (s *Services) confirmedFailures() map[string]*failure {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[string]*failure{}
	for name, h := range s.health {
		if h.confirmed != nil {
			all[name] = h.confirmed
		}
	}
	return all
}

// scheduleRestarts is called when the result of confirmedFailures is in the registry.
func (s *Services) scheduleRestarts(failures map[string]*failure, due map[string]time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, f := range failures {
		s.health[name].recorded(f, due[name])
	}
}
