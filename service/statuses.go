package service

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"ssi/internal/api"
)

// Statuses returns the services of this node that have failed, or are placed and have exited or are not inactive,
// sorted by name.
func Statuses(ctx context.Context) ([]api.ServiceStatus, error) {
	own, err := loadFound()
	if errors.Is(err, fs.ErrNotExist) { // this node runs no services
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	c, err := dbus.NewConnection(func() (*godbus.Conn, error) { return dial(ctx) })
	if err != nil {
		return nil, err
	}
	defer c.Close()
	units, err := c.ListUnitsByPatternsContext(ctx,
		[]string{"active", "activating", "deactivating", "reloading", "failed"},
		[]string{"*.service", watchUnit("*")})
	if err != nil {
		return nil, err
	}
	all, listed := []api.ServiceStatus{}, map[string]bool{}
	for _, u := range units {
		if listed[u.Name] = true; isTarget(u.Name) || isCheckUnit(u.Name) {
			continue
		}
		if u.SubState == "auto-restart" { // a crash loop may never reach the state "failed"
			result, err := c.GetServicePropertyContext(ctx, u.Name, "Result")
			if err != nil {
				return nil, err
			} else if result.Value.Value() != "success" {
				u.ActiveState = "failed"
			}
		}
		name := strings.TrimSuffix(u.Name, ".service")
		if _, placed := own.Units[name]; placed || u.ActiveState == "failed" {
			all = append(all, api.ServiceStatus{Name: name, Active: u.ActiveState, Monitored: placed})
		}
	}
	for name := range own.Units {
		if listed[name+".service"] || !listed[watchUnit(name)] || !isFlagged(name) {
			continue
		}
		if u, err := readUnit(ctx, c, name); err != nil {
			return nil, err
		} else if u.exited() {
			all = append(all, api.ServiceStatus{Name: name, Active: u.active, Monitored: true, Exited: true})
		}
	}
	slices.SortFunc(all, func(a, b api.ServiceStatus) int { return strings.Compare(a.Name, b.Name) })
	return all, nil
}
