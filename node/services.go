package node

import (
	"errors"
	"log/slog"
	"os"

	"ssi/cfs"
	"ssi/init/boot"
	"ssi/init/world"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/node/host"
	"ssi/service"
	"ssi/vproc"
	"ssi/vproc/procfs"
)

// RunServices is the role world: it runs the services of the distribution, in the root in which people live. It
// returns the exit status of the role.
func RunServices(log *slog.Logger, args []string) int {
	exe, err := os.Executable()
	if err != nil {
		exe = "/sbin/ssi"
	}
	switch len(args) {
	case 1:
		err = world.Inside(log, func() world.Root { return servicesRoot(log, exe) })
	case 2:
		err = world.Ended(args[1])
	default:
		var keep *keeper.Client
		if keep, err = keeper.Open(log, nil); err != nil {
			break
		}
		defer func() { _ = keep.Close() }()
		c := world.Config{Exe: exe, Log: log}
		if os.Getppid() == 1 {
			return world.Run(c)
		}
		return world.Adopt(c, func() error { return vproc.HangUp(keep) }) // the role init is a service
	}
	log.Error("start", "op", "world", "err", err)
	return 1
}

// servicesRoot is where they run.
func servicesRoot(log *slog.Logger, exe string) world.Root {
	enter := func(keep *keeper.Client) error { return procfs.Setup(log, keep) }
	cfg, err := host.LoadConfig()
	if err == nil {
		cfg.Root, _ = cfs.KindNow(cfg)
	}
	if boot.InMemory() || cfs.Takes(cfg.Root) {
		return world.Root{Kind: world.RootTaken, Exe: "/sbin/ssi", Enter: enter, There: func() bool {
			services, _ := cfs.Rooted()
			return services
		}}
	}
	there := func() bool { return err == nil } // else the node says why
	if err == nil && cfg.Root == config.RootCFS {
		there = func() bool {
			_, rooted := cfs.Rooted()
			return rooted
		}
	}
	return world.Root{Kind: rootOf(cfg), Exe: exe, There: there,
		Enter: func(keep *keeper.Client) error {
			if err := enter(keep); err != nil {
				log.Warn("mounts made by users are not visible to services", "op", "world", "err", err)
			}
			return nil
		}}
}

// worldStatus is what others see of the world.
func (n *role) worldStatus() api.PartInfo {
	shared, _ := cfs.Rooted()
	return world.Status(shared || n.cfg.Machine.Services)
}

// rootOf is whose root the services of a machine with a disk live in.
func rootOf(cfg config.Config) string {
	switch cfg.Root {
	case config.RootNFS, config.RootCFS:
		return world.RootServed
	case config.RootShared, config.RootTaken:
		return world.RootTaken
	}
	return world.RootOwn
}

// generatorCheck is the argument that makes the generator check its last output.
const generatorCheck = "check"

// RunGenerator is the role world.Generator.
func RunGenerator(args []string) error {
	if len(args) == 1 && args[0] == generatorCheck {
		return service.CheckGenerated()
	}
	if len(args) < 2 {
		return errors.New("a generator requires its output directory as an argument")
	}
	root := args[0]
	if root == world.RootAdopted {
		s, err := host.LoadSettings()
		if err == nil && !s.File.Machine.Services { // not any more; a mistake in the file lets nothing run twice
			return nil
		}
		root = rootOf(s.Config)
	}
	err := service.Generate("", args[1], root == world.RootTaken, root == world.RootOwn)
	if root == world.RootOwn {
		return err
	}
	return errors.Join(err, service.GenerateRecheck(args[1], os.Args[0], world.Generator+" "+generatorCheck))
}
