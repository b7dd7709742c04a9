package node

import (
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/cfs"
	"ssi/cluster"
	"ssi/init/world"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/node/host"
	"ssi/upgrade"
	"ssi/vproc/procfs"
)

// addUpgrade adds the part that replaces ssi.
func (a *assembly) addUpgrade(local *api.Server) *upgrade.Agent {
	inView := func(f func() error) error {
		if err := procfs.InView(a.keep, f); !errors.Is(err, procfs.ErrNoView) {
			return err
		}
		return f()
	}
	agent := upgrade.New(upgrade.Config{Cluster: a.cluster, Keep: a.keep, Log: a.log, Version: a.version,
		StateDir: a.cfg.StateDir, InView: inView, Root: a.cfg.Root, Outside: world.Reexec,
		Taken: func() bool {
			_, rooted := cfs.Rooted()
			return rooted && a.cfg.Root != config.RootCFS
		},
		Answer: func(context.Context) error { // no kernel caches this; if it hangs, PID 1 ends the wait
			var st unix.Statfs_t
			return inView(func() error { return errors.Join(unix.Statfs("/proc", &st), unix.Statfs("/", &st)) })
		}}, local)
	a.add(Part{Name: "upgrade", Run: agent.Run})
	return agent
}

// RunPreflight is the role upgrade.PreflightRole.
func RunPreflight(version string) error {
	s, err := host.ReadSettings()
	if err == nil { // the file itself is valid
		s, err = host.LoadSettings()
	}
	if err == nil {
		_, err = cluster.ReadIdentity(s.Config.StateDir)
	}
	return upgrade.Preflight(os.Stdout, version, err)
}
