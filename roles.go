package main

import (
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"ssi/applet"
	"ssi/cfs"
	"ssi/cfs/cfsd"
	pid1 "ssi/init"
	"ssi/init/boot"
	"ssi/init/world"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/node"
	"ssi/node/host"
	"ssi/upgrade"
	"ssi/vproc"
	"ssi/vproc/procfs"
	"ssi/vproc/ptrace"
	"ssi/vproc/rexec"
	"ssi/vproc/spawn"
)

// roleEntries is every role.
func roleEntries() []applet.Entry {
	// The kernel passes words on to process 1 that it does not know.
	kernelWords := func(args []string) bool { return len(args) == 0 || os.Getpid() == 1 }
	tty := func(args []string) bool { return len(args) == 1 && boot.ValidTerminal(args[0]) }
	class := func(args []string) bool { return len(args) == 0 || !strings.HasPrefix(args[0], "-") }
	relayWords := func(args []string) bool {
		return len(args) == 0 || len(args) == 2 && (args[0] == node.RelayWhere || args[0] == node.RelayNodes) ||
			len(args) == 1 && slices.Contains([]string{node.RelayStdio, node.RelayBus, world.ArgGuard}, args[0])
	}
	some := func(args []string) bool { return len(args) > 0 }
	inside := func(args []string) bool {
		return len(args) == 0 || len(args) == 1 && args[0] == world.ArgInside ||
			len(args) == 2 && args[0] == world.ArgEnded
	}
	return []applet.Entry{
		role("init", "PID 1 of a node: starts and restarts the daemons", kernelWords,
			func([]string) int { return runInit() }),
		role("boot", "boots and shuts down the machine for PID 1", mayBoot, host.RunBoot),
		role("getty", "serves a login on a console", tty,
			func(args []string) int { return boot.RunGetty(host.Log("getty", "info"), node.LoginSpace(), args) }),
		role("login", "lets a login on a console into the process space", anything,
			func(args []string) int { return boot.RunLogin(host.Log("login", "info"), node.LoginSpace(), args) }),
		role("pam", "lets a session of ssh, cron or systemd into the process space", nothing, node.RunPAM),
		role("initctl", "carries out shutdown(8) and reboot(8) of the distribution, and the power button", nothing,
			host.RunInitctl),
		role("world", "runs the services of the distribution", inside,
			func(args []string) int { return node.RunServices(host.Log("world", "info"), args) }),
		role(world.Generator, "tells systemd which services start on this node", some,
			func(args []string) int { return ended(world.Generator, node.RunGenerator(args)) }),
		role(world.RelayRole, "forwards systemctl requests to the node that runs a service", relayWords,
			node.RunRelay),
		role(cfs.ModprobeRole, "loads a module for the kernel", some,
			func(args []string) int { return ended(cfs.ModprobeRole, node.LoadModules(args)) }),
		role(cfs.FstabRole, "mounts a line of the fstab that nodes share", nothing,
			func([]string) int { return ended(cfs.FstabRole, cfs.RunFstab()) }),
		role(cfs.HookRole, "runs a program of nodeup.d or nodedown.d in the cluster file system", some,
			func(args []string) int { return ended(cfs.HookRole, cfs.RunHook(args, procfs.Local)) }),
		lasting("node", "the node daemon", sys.LongSlack, func() int { return node.Run(version) }),
		role(upgrade.PreflightRole, "checks whether this version can run on a node before an upgrade", nothing,
			func([]string) int { return ended(upgrade.PreflightRole, node.RunPreflight(version)) }),
		role("bootfiles", "builds the network boot files", class,
			func(args []string) int { return node.RunBootFiles(args, describeInitramfs) }),
		role(node.BootDiskRole, "copies the kernel of the shared root to the boot disk", some, node.RunBootDisk),
		lasting("mount", "serves the clusterwide /proc", sys.LongSlack,
			func() int { return procfs.Run(host.Log("mount", "info")) }),
		lasting("cfs", "the clients and servers of the cluster file system", sys.ShortSlack, runCFS),
		lasting("iod", "IPC and devices of other nodes", sys.LongSlack,
			func() int { return withState("iod", node.RunIOD) }),
		role("spawn", "creates the processes of users", nothing,
			func([]string) int { return withState("spawn", runSpawn) }),
		lasting("rexecd", "runs the commands of other nodes", sys.LongSlack,
			func() int { return withState("rexecd", vproc.RunRexecd) }),
		role(spawn.SessionRole, "leads the session of a terminal", some, spawn.RunSession),
		role(rexec.LingerRole, "forwards the output of a remote command's remaining descendants",
			some, rexec.RunLinger),
		role(ptrace.SurrogateRole, "represents a program that rexecve started on another node", some, runSurrogate),
	}
}

// mayBoot: by hand the role boot would take the file systems from a machine that runs.
func mayBoot(args []string) bool {
	return boot.ValidArguments(args) && os.Getenv(keeper.RoleEnv) != ""
}

// What a role knows as its arguments.
func nothing(args []string) bool { return len(args) == 0 }

func anything([]string) bool { return true }

// role is the entry of a role. Who tries it by hand gets help, or is told that it is called
// wrongly, and nothing has begun.
func role(name, short string, knows func(args []string) bool, run func(args []string) int) applet.Entry {
	return applet.Entry{Name: name, Short: short, Group: applet.GroupRole, NoLink: true,
		Run: func(env *applet.Env, args []string) int {
			switch {
			case len(args) > 0 && args[0] == "--help":
				help := *env
				help.Args = []string{"ssi", "help", name}
				return applet.Main(&help, table())
			case !knows(args):
				fmt.Fprintf(env.Stderr,
					"%s: invalid arguments %q; this subprocess is started by the system, not by users\n",
					name, args)
				return applet.StatusUsage
			}
			return run(args)
		}}
}

// lasting is the entry of a role that serves others all the time. slack is for sys.CalmMonitor.
func lasting(name, short string, slack time.Duration, run func() int) applet.Entry {
	return role(name, short, nothing, func([]string) int {
		_ = sys.CalmMonitor(slack) // it works without
		prepareDaemon(name)
		return run()
	})
}

// prepareDaemon locks this process in memory and keeps the goroutine stacks of a crash, if PID 1 has started it.
func prepareDaemon(name string) {
	if os.Getenv(keeper.FDEnv) == "" {
		return
	}
	_ = keeper.SaveStacks(name) // they still go to standard error

	go func() { // ends with the process, or at once in a container that may not lock memory
		for sys.LockMemory() == nil {
			time.Sleep(keeper.HeartbeatInterval)
		}
	}()
}

// runInit is the role init.
func runInit() int {
	return pid1.Run(pid1.Options{
		Mount: []string{"mount"}, Rexecd: []string{"rexecd"}, CFS: []string{"cfs"}, IOD: []string{"iod"},
		Boot: []string{"boot"}, Getty: []string{"getty"},
		Services: []pid1.Service{{Name: "initctl", Args: []string{"initctl"}}},
		World:    pid1.World{Args: []string{"world"}, Wanted: host.WorldWanted},
	})
}

// ended is the exit status of a role that does one thing, and says its error.
func ended(name string, err error) int {
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		return 1
	}
	return 0
}

// withState runs a role that has to know where the state of this node is.
func withState(name string, run func(log *slog.Logger, stateDir string) int) int {
	log := host.Log(name, "info")
	cfg, err := host.LoadConfig()
	if err != nil {
		log.Error("start", "err", err)
		return 1
	}
	return run(log, cfg.StateDir)
}

// runCFS is the role cfs. Who types its name means the command.
func runCFS() int {
	if os.Getenv(keeper.FDEnv) == "" {
		return applet.Main(applet.System([]string{"ssi", "cfs", "status"}, version), table())
	}
	return withState("cfs", cfsd.Run)
}

// runSpawn is the role spawn.
func runSpawn(log *slog.Logger, stateDir string) int {
	prepareDaemon("spawn")
	return spawn.Run(log, vproc.PrepareUsers(log, stateDir))
}
