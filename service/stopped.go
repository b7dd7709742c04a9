package service

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

// stopGrace is how long a stop request may take from its record to systemd.
const stopGrace = 10 * time.Second

// stoppedFile has the result of stoppedEverywhere. systemd starts such services before a booting node can read the
// registry, so the generator makes the listed ones wait for the node daemon.
const stoppedFile = "/etc/systemd/ssi-stopped"

// stoppedEverywhere lists the stopped services with the placement PlaceEvery, one on each line. It leaves out
// per-machine services, so that a reboot brings back ssh and the firewall.
func stoppedEverywhere(s *api.ServiceState) string {
	var list strings.Builder
	for _, name := range slices.Sorted(maps.Keys(s.Units)) {
		if s.Units[name].Place == PlaceEvery && hasStopped(s, name) && !essential(name) && !OnEveryNode(name) {
			list.WriteString(name + "\n")
		}
	}
	return list.String()
}

// markStopped updates stoppedFile.
func markStopped(list string) error {
	if old, _ := whole.Read(stoppedFile, maxFile); string(old) == list {
		return nil
	} else if list == "" {
		return os.Remove(stoppedFile)
	}
	return whole.Write(stoppedFile, 0o644, []byte(list))
}

// markedStopped reports whether stoppedFile lists a service.
func markedStopped(root, name string) bool {
	list, _ := whole.Read(root+stoppedFile, maxFile)
	return slices.Contains(strings.Fields(string(list)), name)
}

// cancelStarts removes the jobs of stopped units from the queue of a booting systemd, which would run them once the
// service has its flag.
func cancelStarts(ctx context.Context, units []string, stopped map[string]time.Time) error {
	return systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
		list, err := c.ListUnitsByPatternsContext(ctx, nil, units)
		for _, u := range list {
			if err == nil && u.JobType == "start" && !stopped[u.Name].IsZero() {
				_, err = c.StopUnitContext(ctx, u.Name, "ignore-dependencies", nil)
			}
		}
		return err
	})
}

// repeatStop stops a unit that has been active since before a recorded stop, and reports whether it has done so.
func repeatStop(ctx context.Context, c *dbus.Conn, unit string, at time.Time) (bool, error) {
	all, err := c.GetUnitPropertiesContext(ctx, unit)
	began, _ := all["InactiveExitTimestamp"].(uint64)
	if err != nil || began > uint64(at.UnixMicro()) || all["RefuseManualStop"] == true {
		return false, err
	}
	_, err = c.StopUnitContext(ctx, unit, "replace", nil)
	return true, err
}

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

// dropOutdatedStops keeps the records of placed units.
func dropOutdatedStops(s *api.ServiceState) {
	maps.DeleteFunc(s.Stopped, func(unit string, _ time.Time) bool {
		_, placed := s.Units[stem(unit)]
		return !placed
	})
}

// forgetStops removes the records of those units of the named services that run nevertheless. A socket, a dependency
// or a D-Bus client may have started them, or systemd has refused the stop. An instance that has missed the stop
// during an outage is stopped instead.
func (s *Services) forgetStops(ctx context.Context, c *dbus.Conn, names []string) error {
	s.mu.Lock()
	stopped, own := s.stopped, s.own
	s.mu.Unlock()
	units := slices.DeleteFunc(slices.Collect(maps.Keys(stopped)), func(unit string) bool {
		return !slices.Contains(names, stem(unit)) || time.Since(stopped[unit]).Abs() < stopGrace
	})
	if len(units) == 0 {
		return nil
	}
	running, err := c.ListUnitsByPatternsContext(ctx, []string{"active"}, units)
	running = slices.DeleteFunc(running, func(u dbus.UnitStatus) bool {
		if u.JobId != 0 || !own.onEveryNode(u.Name) {
			return u.JobId != 0
		}
		repeated, failure := repeatStop(ctx, c, u.Name, stopped[u.Name])
		err = errors.Join(err, failure)
		return repeated
	})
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
