package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster"
	"ssi/init/boot"
	"ssi/internal/config"
	"ssi/internal/kmod"
)

// RunInitctl is the role initctl.
func RunInitctl([]string) int {
	log := Log("initctl", "info")
	button := config.ButtonIgnore // where another init has the devices
	if Owned() {
		cfg, err := LoadConfig()
		if err != nil { // the role boot has said so
			cfg = config.Default()
		}
		button = cfg.Machine.PowerButton
	}
	return boot.RunInitctl(log, button)
}

// buildTime is when the source of this binary was committed, or zero if it was built
// without that.
func buildTime() time.Time {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return time.Time{}
	}
	for _, s := range info.Settings {
		if t, err := time.Parse(time.RFC3339, s.Value); s.Key == "vcs.time" && err == nil {
			return t
		}
	}
	return time.Time{}
}

// RunBoot is the role boot.
func RunBoot(args []string) int {
	log := Log("boot", "info")
	disks := kmod.Disks{Sys: "/sys", Dev: "/dev"}
	loader := sync.OnceValues(newLoader)
	cfg, err := LoadConfig()
	if err != nil { // the machine starts all the same: who repairs the file needs it
		log.Error("booting without the configuration", "op", "boot", "err", err)
		cfg = config.Default()
	}
	if cfg.Machine.Services && len(args) == 0 {
		if err := os.WriteFile(worldMark, nil, 0o644); err != nil {
			log.Error("the services of the distribution do not run", "op", "boot", "err", err)
		}
	}
	ident, _ := cluster.ReadIdentity(cfg.StateDir) // none: the machine is no node
	return boot.Run(boot.Options{
		Log: log, StateDir: cfg.StateDir, BuildTime: buildTime(), Hostname: cfg.Machine.Hostname,
		Watchdog: cfg.Machine.WatchdogTime(), Swap: cfg.Machine.Swap, Node: ident.Node,
		Coldplug: func(ctx context.Context, needsDisks bool) (string, error) {
			l, err := loader()
			if err != nil {
				return "", err
			}
			urgent := kmod.Urgent
			if !needsDisks {
				urgent = kmod.UrgentWithoutDisks
			}
			report, err := l.Coldplug(ctx, disks.Sys, urgent)
			for _, f := range report.Failed {
				level := slog.LevelWarn
				if errors.Is(f.Err, unix.ENODEV) { // the driver looked, and it is not its device
					level = slog.LevelInfo
				}
				log.Log(ctx, level, "module", "op", "coldplug", "module", f.Module, "for", f.For, "err", f.Err)
			}
			links := kmod.Links{Disks: disks}
			return report.Summary(), errors.Join(err, links.Update())
		},
		Load: func(_ context.Context, name string) error {
			l, err := loader()
			if err == nil {
				_, err = l.Load(name)
			}
			return err
		},
		Device: func(ctx context.Context, name string, _ func(string)) (string, error) {
			spec, err := kmod.ParseSpec(name)
			if err != nil {
				return "", err
			}
			events, err := kmod.Listen()
			if err != nil {
				return "", err
			}
			defer func() { _ = events.Close() }()
			disk, err := disks.Wait(ctx, spec, events)
			return filepath.Join(disks.Dev, disk.Name), err
		},
		Volumes: func() (bool, error) {
			all, err := disks.List()
			return slices.ContainsFunc(all, func(d kmod.Disk) bool { return d.FS.Type == kmod.PhysicalVolume }), err
		},
		FSType: func(device string) (string, error) {
			spec, err := kmod.ParseSpec(device)
			if err != nil {
				return "", err
			}
			disk, found, err := disks.Find(spec)
			if err == nil && !found {
				err = fmt.Errorf("%s: there is no such disk", device)
			}
			return disk.FS.Type, err
		},
	}, args)
}
