package service

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"ssi/internal/whole"
)

// preparedFile identifies the configuration that CreateRuntimeFiles has last applied.
const preparedFile = flagDir + "/.prepared"

// CreateRuntimeFiles applies tmpfiles.d(5) to this node's own directories if the configuration in the shared root has
// changed. A package's script does that only on the node where it runs.
func CreateRuntimeFiles(ctx context.Context) error {
	var stamp []byte
	for _, file := range []string{"/etc/tmpfiles.d", "/usr/lib/tmpfiles.d", "/usr/local/lib/tmpfiles.d", "/etc/passwd",
		"/etc/group"} {
		if info, err := os.Stat(file); err == nil {
			stamp = fmt.Appendln(stamp, info.ModTime().UnixNano())
		}
	}
	if old, _ := whole.Read(preparedFile, maxFile); string(old) == string(stamp) || Stamp() == "" {
		return nil
	}
	argv := []string{"/bin/systemd-tmpfiles", "--create"}
	for _, dir := range []string{"/run", "/tmp", "/var/run", "/var/lock", "/var/tmp", "/var/log"} {
		argv = append(argv, "--prefix="+dir)
	}
	// The exit status is ignored, because one invalid line changes it. The journal has the messages.
	properties := []dbus.Property{dbus.PropType("oneshot"), dbus.PropExecStart(argv, true),
		dbus.PropDescription("Create the runtime files of new packages"),
		{Name: "DefaultDependencies", Value: godbus.MakeVariant(false)},
		{Name: "CollectMode", Value: godbus.MakeVariant("inactive-or-failed")}}
	err := systemd(ctx, func(ctx context.Context, c *dbus.Conn) error {
		units := []string{"ssi-tmpfiles-" + rand.Text()[:8] + ".service"}
		return each(ctx, units, func(unit string, done chan<- string) error {
			_, err := c.StartTransientUnitContext(ctx, unit, "fail", properties, done)
			return err
		})
	})
	if err != nil {
		return err
	}
	return whole.Write(preparedFile, 0o644, stamp)
}

// announceReload changes the Stamp of a shared root, so that the other nodes reload too. Generators also read files
// other than unit files, such as /etc/postgresql.
func announceReload() {
	if now := time.Now(); Stamp() != "" {
		_ = os.Chtimes(unitDirs()[0], now, now) // a read-only root has not changed
	}
}

// An upkeepInput is what the work of upkeep depends on.
type upkeepInput struct {
	stamp     string
	generated int64  // 0 from the generator of an older version
	groups    bool   // this node maintains the placement files of followers
	stopped   string // see stoppedEverywhere
}

// upkeep prepares this node and updates the groups after each change of the unit files, until ctx ends.
func (s *Services) upkeep(ctx context.Context) {
	for again := (<-chan time.Time)(nil); ; {
		select {
		case <-ctx.Done():
			return
		case <-s.reloaded:
		case <-again:
		}
		s.mu.Lock()
		own, groups, stopped := s.own, s.upkeepInput.groups, s.upkeepInput.stopped
		s.mu.Unlock()
		var unmarked error
		if groups || own.Own {
			unmarked = markStopped(stopped)
		}
		g, err := newGraph(own), CreateRuntimeFiles(ctx)
		if own.Groups == nil { // an older version has generated the units
			err = errors.Join(err, Reload(ctx))
		} else if groups && err == nil {
			g, err = regroup(ctx, own)
		}
		if again, err = nil, errors.Join(err, unmarked); err != nil && ctx.Err() == nil {
			s.Log.Warn("cannot apply changed unit files", "op", "service", "err", err)
			again = time.After(lastTry)
		}
		s.mu.Lock()
		s.graph = g
		s.mu.Unlock()
		signal(s.wake)
	}
}

// regroup places the services that have become followers.
func regroup(ctx context.Context, own found) (*graph, error) {
	g, err := loadPlaced(ctx, own)
	if err != nil || len(own.Units) == 0 {
		return g, err
	}
	if now, err := read("", false); err != nil || !now.samePlaces(own) {
		return g, err // a reload will follow
	}
	if _, changed, err := g.writeFollowers(); err != nil || !changed {
		return g, err
	}
	return g, Reload(ctx)
}
