package service

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
)

// watchUnit returns the name of a target that is active while a service is meant to run. Starting the service starts
// the target. PartOf= propagates a requested stop to it, but not a failure. The service's own state cannot tell these
// apart, because a requested stop can also end as "failed".
func watchUnit(name string) string { return "ssi-watch-" + plainName(name) + ".target" }

// checkUnit returns the name of the unit that runs a service's check command.
func checkUnit(name string) string { return "ssi-check-" + plainName(name) + ".service" }

func isCheckUnit(unit string) bool { return strings.HasPrefix(unit, "ssi-check-") }

// plainName escapes the character that would make a unit an instance of a template.
func plainName(name string) string { return strings.ReplaceAll(name, "@", `\x40`) }

// generateMonitorUnits writes the watchUnit and checkUnit of a service into a generator's directory.
func generateMonitorUnits(dir, name string, check Check) error {
	const head = "# Written by ssi.\n[Unit]\n"
	files := map[string]string{
		name + ".service.d/50-ssi-watch.conf": head + "Wants=" + watchUnit(name) + "\n",
		watchUnit(name): head + "Description=Monitoring of " + name + "\nDefaultDependencies=no\n" +
			"StartLimitIntervalSec=0\nPartOf=" + name + ".service\n",
	}
	if check.isCommand() {
		files[checkUnit(name)] = fmt.Sprintf(head+"Description=Health check of %s\nStartLimitIntervalSec=0\n"+
			"CollectMode=inactive-or-failed\n[Service]\nType=oneshot\nExecStart=/bin/sh -c %s\nTimeoutSec=%dms\n"+
			"LogLevelMax=notice\nSyslogLevel=notice\nStandardOutput=null\nStandardError=journal\n",
			name, quote(check.Target), check.interval().Milliseconds())
	}
	err := os.MkdirAll(filepath.Join(dir, name+".service.d"), 0o755)
	for file, text := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644))
	}
	return err
}

// unitState is the state of a service's main unit.
type unitState struct {
	active, sub, result string
	changed             uint64 // when the state was entered; it identifies one failure
	activated           uint64 // likewise for one run
	busy                bool   // systemd has a job for the unit
	wanted              bool   // its watchUnit is active
	enabled             bool   // itself, or through a unit that activates it
	part                bool   // another service starts it
	batch               bool   // it is a oneshot or timer job, which must not be repeated
	onDemand            bool   // a socket, path, timer or D-Bus client starts it when it is needed
	skipped             bool   // a condition has prevented its last start
	young               bool   // it has been active for less than its start timeout
	stoppedPart         string // a service that it starts, and that was stopped by hand; see readWithParts
}

// crashed reports whether the unit has failed, even if systemd is going to restart it.
func (u unitState) crashed() bool {
	return u.active == "failed" || u.sub == "auto-restart" && u.result != "success"
}

// exited reports whether the unit should be running, but has ended without a failure or a requested stop.
func (u unitState) exited() bool {
	return u.active == "inactive" && u.wanted && u.enabled && !u.busy && !u.batch && !u.onDemand && !u.skipped
}

func readUnit(ctx context.Context, c *dbus.Conn, name string) (u unitState, err error) {
	all, err := c.GetAllPropertiesContext(ctx, name+".service")
	if err != nil {
		return u, fmt.Errorf("read the state of %s: %w", name, err)
	}
	// This comes second, because a requested stop ends the target before the service.
	watch, err := c.GetUnitPropertyContext(ctx, watchUnit(name), "ActiveState")
	if err != nil {
		return u, fmt.Errorf("read the state of %s: %w", watchUnit(name), err)
	}
	text := func(key string) string { v, _ := all[key].(string); return v }
	number := func(key string) uint64 { v, _ := all[key].(uint64); return v }
	list := func(key string) []string { v, _ := all[key].([]string); return v }
	u = unitState{active: text("ActiveState"), sub: text("SubState"), result: text("Result"),
		changed: number("StateChangeTimestampMonotonic"), activated: number("ActiveEnterTimestampMonotonic"),
		busy: hasJob(all), wanted: watch.Value.Value() == "active"}
	wanters := wantersIn(all)
	u.part = slices.ContainsFunc(wanters, func(by string) bool { return !isTarget(by) })
	u.enabled = len(wanters) > 0
	for _, trigger := range list("TriggeredBy") {
		by, err := wantersOf(ctx, c, trigger)
		if err != nil {
			return u, fmt.Errorf("read the state of %s: %w", trigger, err)
		}
		u.enabled = u.enabled || len(by) > 0
	}
	u.batch = text("Type") == "oneshot" && all["RemainAfterExit"] != true ||
		slices.ContainsFunc(list("TriggeredBy"), func(by string) bool { return strings.HasSuffix(by, ".timer") })
	u.onDemand = len(list("TriggeredBy")) > 0 || text("Type") == "dbus"
	u.skipped = all["ConditionResult"] != true || u.result == "exec-condition"
	u.young = uint64(time.Now().UnixMicro())-number("ActiveEnterTimestamp") < number("TimeoutStartUSec")
	return u, nil
}

// readActivation is a cheaper readUnit that sets only active and activated.
func readActivation(ctx context.Context, c *dbus.Conn, name string) (u unitState, _ error) {
	for key, into := range map[string]any{"ActiveState": &u.active, "ActiveEnterTimestampMonotonic": &u.activated} {
		p, err := c.GetUnitPropertyContext(ctx, name+".service", key)
		if err == nil {
			err = p.Value.Store(into)
		}
		if err != nil {
			return u, fmt.Errorf("read the state of %s: %w", name, err)
		}
	}
	return u, nil
}

// hasJob reports whether systemd has a job for the unit with these properties.
func hasJob(properties map[string]any) bool {
	job, _ := properties["Job"].([]any)
	return len(job) > 0 && job[0] != uint32(0)
}

// restart restarts a service that has failed, unless somebody has stopped or started it since. failedRun is the
// unitState.activated at that time.
func restart(ctx context.Context, name string, failedRun uint64) error {
	return systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
		u, err := readUnit(ctx, c, name)
		if err != nil || !u.wanted || u.busy || u.active == "active" && u.activated != failedRun {
			return err
		}
		return each(ctx, []string{name + ".service"}, func(unit string, done chan<- string) error {
			if u.active == "active" {
				_, err := c.TryRestartUnitContext(ctx, unit, "fail", done)
				return err
			}
			_ = c.ResetFailedUnitContext(ctx, unit) // for the start limit; it fails if the unit is not loaded
			_, err := c.StartUnitContext(ctx, unit, "fail", done)
			return err
		})
	})
}

// adopt starts the watchUnit of each running service, which may have started before it had a placement.
// It returns the services that need no further call.
func adopt(ctx context.Context, c *dbus.Conn, names []string) []string {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	list, err := c.ListUnitsFilteredContext(ctx, []string{"active", "activating", "reloading"})
	if err != nil {
		return nil
	}
	units := map[string]dbus.UnitStatus{}
	for _, u := range list {
		units[u.Name] = u
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		u, runs := units[name+".service"]
		if _, watched := units[watchUnit(name)]; watched || !runs {
			return false
		} else if u.JobId != 0 { // it may be stopping
			return true
		}
		_, err := c.StartUnitContext(ctx, watchUnit(name), "fail", nil)
		return err != nil
	})
}
