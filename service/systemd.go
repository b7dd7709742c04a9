package service

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"ssi/internal/api"
	"ssi/internal/retry"
)

const (
	firstTry = 200 * time.Millisecond // after systemd could not be asked
	lastTry  = 5 * time.Second
	// jobTime is for all units of a service to start or stop: systemd gives up on each after 90 s by default.
	jobTime = 5 * time.Minute
)

// systemd calls f with a connection to that of this node, once it takes orders.
func systemd(ctx context.Context, f func(ctx context.Context, c *dbus.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, jobTime)
	defer cancel()
	err := context.Cause(ctx)
	for range retry.Until(ctx, firstTry, lastTry) {
		var c *dbus.Conn
		if c, err = dbus.NewConnection(func() (*godbus.Conn, error) { return dial(ctx) }); err == nil {
			defer c.Close()
			return f(ctx, c)
		}
	}
	return fmt.Errorf("systemd is not accepting requests: %w", err)
}

func dial(ctx context.Context) (*godbus.Conn, error) {
	c, err := godbus.Dial("unix:path="+HereSocket, godbus.WithContext(ctx))
	if err != nil {
		return nil, err
	}
	if err := c.Auth([]godbus.Auth{godbus.AuthExternal("0")}); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Reload has systemd read all unit files. It fails if the generator does, which systemd itself only logs.
func Reload(ctx context.Context) error {
	before, _ := loadFound()
	err := systemd(ctx, func(ctx context.Context, c *dbus.Conn) error { return c.ReloadContext(ctx) })
	if after, _ := loadFound(); err == nil && before.Generated != 0 && after.Generated == before.Generated {
		return errors.New("the generator that reads placements has failed; see `journalctl -b`")
	}
	return err
}

// Stamp stands for the unit files as systemd of this node has read them; "" if no other node has them.
func Stamp() string {
	if f, err := loadFound(); err == nil && !f.Own {
		return f.Stamp
	}
	return ""
}

// Behind reports whether a node with this Stamp has read unit files that systemd of this one has yet to read.
func Behind(stamp string) bool {
	own := Stamp()
	if stamp == "" || own == "" || own == stamp {
		return false
	}
	now, err := read("", false)
	return err == nil && now.Stamp != own
}

// start starts the units of a service that are enabled; of api.ServiceOthers, as at the start of a machine, only what
// its target wants. It leaves out the stopped units, and adds those to resume.
func start(ctx context.Context, name string, own found, stopped map[string]time.Time, resume []string) error {
	_ = CreateRuntimeFiles(ctx) // upkeep reports a failure, and the service may not need them
	return systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
		// templates
		units := slices.DeleteFunc(slices.Clone(own.units(name)),
			func(u string) bool { return strings.Contains(u, "@.") })
		all, err := c.ListUnitsContext(ctx)
		if err != nil {
			return err
		}
		runs := map[string]bool{}
		for _, u := range all {
			if own.has(name, u.Name) && !slices.Contains(units, u.Name) { // an instance
				units = append(units, u.Name)
			}
			runs[u.Name] = u.JobType == "start" || u.JobType == "" &&
				(u.ActiveState == "active" || u.ActiveState == "activating")
		}
		units = slices.DeleteFunc(units, func(unit string) bool { return !stopped[unit].IsZero() })
		if name == api.ServiceOthers || runs["rescue.target"] {
			units, err = wantedNow(ctx, c, units, runs)
		} else {
			units, err = dueUnits(ctx, c, name, units, runs, resume)
		}
		if err != nil {
			return err
		}
		return each(ctx, units, func(unit string, done chan<- string) error {
			_, err := c.StartUnitContext(ctx, unit, "replace", done)
			if err != nil && unit == name+".service" { // systemd has rejected the start of its dependencies too
				_, _ = c.StartUnitContext(ctx, watchUnit(name), "fail", nil) // fails in a shutdown
			}
			return err
		})
	})
}

// wantedNow applies wanted to the dependencies that systemd reports.
func wantedNow(ctx context.Context, c *dbus.Conn, units []string, runs map[string]bool) (_ []string, err error) {
	by := map[string][]string{}
	for _, unit := range units {
		if by[unit], err = wantersOf(ctx, c, unit); err != nil {
			return nil, fmt.Errorf("%s: %w", unit, err)
		}
	}
	return wanted(units, by, runs), nil
}

// dueUnits returns those units of a placed service that have to start. It leaves out a unit that a dependency has
// already started since the service came to this node.
func dueUnits(ctx context.Context, c *dbus.Conn, name string, units []string, runs map[string]bool,
	resume []string) (due []string, _ error) {
	arrival, err := os.Stat(flag(name))
	if errors.Is(err, os.ErrNotExist) { // Guard has fenced the service
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	for _, unit := range units {
		if _, loaded := runs[unit]; !loaded && !slices.Contains(resume, unit) { // so nothing wants it
			continue
		}
		all, err := c.GetAllPropertiesContext(ctx, unit)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", unit, err)
		}
		began, _ := all["InactiveExitTimestamp"].(uint64)
		finished := all["Type"] == "oneshot" && all["ActiveState"] == "inactive"
		if (finished || all["ActiveState"] == "active") && began > uint64(arrival.ModTime().UnixMicro()) {
			continue
		}
		if enabled, err := reachesBoot(ctx, c, wantersIn(all), runs); err != nil {
			return nil, err
		} else if enabled || slices.Contains(resume, unit) {
			due = append(due, unit)
		}
	}
	return due, nil
}

// reachesBoot reports whether one of the units runs or is a target to boot into, or is wanted by such a unit.
func reachesBoot(ctx context.Context, c *dbus.Conn, units []string, runs map[string]bool) (bool, error) {
	for i := 0; i < len(units); i++ {
		if runs[units[i]] {
			return true, nil
		} else if slices.Index(units, units[i]) < i {
			continue
		}
		all, err := c.GetUnitPropertiesContext(ctx, units[i])
		if err != nil || all["AllowIsolate"] == true {
			return err == nil, err
		}
		units = append(units, wantersIn(all)...)
	}
	return false, nil
}

// wantersOf is the units that have another one start with them; none if that cannot start.
func wantersOf(ctx context.Context, c *dbus.Conn, unit string) (by []string, err error) {
	all, err := c.GetUnitPropertiesContext(ctx, unit)
	return wantersIn(all), err
}

// wantersIn is wantersOf for the properties of a unit.
func wantersIn(all map[string]any) (by []string) {
	if all["LoadState"] != "loaded" {
		return nil
	}
	for _, property := range []string{"WantedBy", "RequiredBy", "UpheldBy", "BoundBy"} {
		names, _ := all[property].([]string)
		by = append(by, names...)
	}
	return by
}

// wanted is those of the units that are wanted by one that runs, or by one of these. What belongs to another target,
// as that of a rescue shell or of kexec, is not.
func wanted(units []string, by map[string][]string, runs map[string]bool) (list []string) {
	runs = maps.Clone(runs)
	for more := true; more; {
		more = false
		for _, unit := range units {
			if !slices.Contains(list, unit) &&
				slices.ContainsFunc(by[unit], func(name string) bool { return runs[name] }) {
				list, more, runs[unit] = append(list, unit), true, true
			}
		}
	}
	return list
}

// stop stops the units of a service, which is one of those that are leaving this node.
func stop(ctx context.Context, name string, own found, leaving []string) error {
	return systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
		all, err := c.ListUnitsContext(ctx)
		if err != nil {
			return err
		}
		var running []string
		for _, u := range all {
			if (own.has(name, u.Name) || u.Name == watchUnit(name) || u.Name == checkUnit(name)) &&
				(u.JobId != 0 || u.ActiveState != "inactive" && u.ActiveState != "failed") {
				running = append(running, u.Name)
			}
		}
		g := newGraph(own)
		err = g.load(ctx, c, running...)
		units, mode := g.handover(running, leaving)
		err = errors.Join(err, each(ctx, units, func(unit string, done chan<- string) error {
			_, err := c.StopUnitContext(ctx, unit, mode, done)
			return err
		}))
		// Once the service has lost its placement, review would take these for the failures of an ordinary service.
		for _, unit := range []string{name + ".service", checkUnit(name)} {
			_ = c.ResetFailedUnitContext(ctx, unit) // it fails if the unit is not loaded
		}
		return err
	})
}

// handover returns the units to stop for a move, and the job mode. The stop must not propagate to a service that stays
// on this node, because nothing would start that again.
func (g *graph) handover(units, leaving []string) (_ []string, mode string) {
	f, all := g.found, g.reach(units, stops)
	moving := slices.DeleteFunc(slices.Clone(all), func(unit string) bool {
		return (f.placed(unit) || !f.Own) && !slices.Contains(units, unit) &&
			!slices.ContainsFunc(leaving, func(name string) bool { return f.has(name, unit) })
	})
	if len(moving) == len(all) {
		return units, "replace"
	}
	moving = g.startOrder(moving)
	slices.Reverse(moving)
	return moving, "ignore-requirements"
}

// StopPlaced stops, in order, the services that another node may start when this one has left.
func StopPlaced(ctx context.Context) error {
	own, err := loadFound()
	leaving := own.once(flagged())
	for _, name := range leaving {
		err = errors.Join(err, stop(ctx, name, own, leaving))
	}
	return err
}

// each begins a job for each unit, all at once so that systemd keeps their order, and waits for all.
func each(ctx context.Context, units []string, begin func(unit string, done chan<- string) error) error {
	var failed []error
	jobs := map[string]chan string{}
	for _, unit := range units {
		done := make(chan string, 1)
		if err := begin(unit, done); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", unit, err))
			continue
		}
		jobs[unit] = done
	}
	for _, unit := range units {
		done, ok := jobs[unit]
		if !ok {
			continue
		}
		select {
		case result := <-done:
			if result != "done" && result != "skipped" {
				failed = append(failed, fmt.Errorf("%s: %s", unit, strings.ReplaceAll(result, "-", " ")))
			}
		case <-ctx.Done():
			return errors.Join(append(failed, fmt.Errorf("%s: %w", unit, context.Cause(ctx)))...)
		}
	}
	return errors.Join(failed...)
}
