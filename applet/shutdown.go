package applet

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"ssi/init/boot"
	"ssi/internal/api"
	"ssi/internal/keeper"
)

// endEntries are the commands of sysvinit and systemd that end a machine.
func endEntries() []Entry {
	return []Entry{
		{Name: "poweroff", Short: "shut down and power off this machine", Group: GroupNode,
			New: newEnd(keeper.PowerOff, "poweroff", "powers it off"), Stock: true},
		{Name: "reboot", Short: "shut down and reboot this machine", Group: GroupNode, New: newReboot, Stock: true},
		{Name: "halt", Short: "shut down this machine without powering it off", Group: GroupNode,
			New: newEnd(keeper.Halt, "halt", "leaves the power on"), Stock: true},
		{Name: "shutdown", Short: "shut down this machine, now or later", Group: GroupNode,
			New: newShutdownNow, Stock: true},
	}
}

const endLong = `
The node leaves the cluster, every process gets SIGTERM and later SIGKILL, and the
file systems are left clean.

The request goes to PID 1, which may be another init; the node daemon is not
needed. -f skips these steps: it syncs the disks and stops the machine at once.
Requires root.`

// newEnd makes the command that ends the machine so.
func newEnd(e keeper.Ending, name, long string) func(*Env) *cobra.Command {
	return func(env *Env) *cobra.Command {
		var force bool
		cmd := &cobra.Command{
			Use: name + " [-f]", Long: name + " shuts this machine down cleanly and " + long + "." + endLong,
			Example: "  " + name + "       clean shutdown\n  " + name + " -f    when process 1 does not answer",
			RunE:    func(*cobra.Command, []string) error { return env.End(e, force) },
		}
		cmd.Flags().BoolVarP(&force, "force", "f", false, "act immediately, without contacting PID 1")
		return Manual(cmd, ExitPlain, "shutdown(1)", "clusternode_shutdown(1)")
	}
}

func newReboot(env *Env) *cobra.Command {
	var force, kexec bool
	var kernel, initrd, line string
	round := &rolling{env: env}
	cmd := &cobra.Command{
		Use: "reboot [-f] [-k | --kernel FILE [--initrd FILE] [--append TEXT] | --rolling]",
		Long: "reboot shuts this machine down cleanly and restarts it." + endLong + `

-k boots the kernel loaded by kexec(8), which skips the slow firmware startup.
--kernel loads a kernel first. Without --append, the new kernel gets the command
line of the running kernel.

--rolling reboots all nodes, one at a time, and no job ends. For each node it checks
the quorum, hands over the leadership, moves the jobs away like ssi drain, reboots,
waits until the node is healthy, and brings the jobs back. A node starts its next
kernel by kexec if it can. The leader carries out the round, so it survives this
command, and Ctrl-C. It stops at the first problem. With -f it goes on even if work
or the quorum would be lost; the nodes still shut down cleanly.`,
		Example: `  reboot
  reboot --kernel /boot/vmlinuz-6.12 --initrd /boot/initrd.img-6.12
  ssi reboot --rolling --dry-run
  ssi reboot --rolling`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case round.misused():
				return Usagef("--node, --dry-run, --resume, --cancel, --firmware and --json require --rolling")
			case round.on:
				return round.run(cmd, force)
			case kernel != "":
				if err := boot.LoadKernel(kernel, initrd, line); err != nil {
					return err
				}
			case cmd.Flags().Changed("initrd") || cmd.Flags().Changed("append"):
				return Usagef("--initrd and --append require --kernel")
			case kexec && !boot.KernelLoaded():
				return fmt.Errorf("no kernel is loaded: give one with --kernel, or load it with kexec(8)")
			case !kexec:
				return env.End(keeper.Reboot, force)
			}
			return env.End(keeper.Kexec, force)
		},
	}
	f := cmd.Flags()
	f.BoolVarP(&force, "force", "f", false,
		"act immediately, without contacting PID 1; with --rolling: accept a loss of work or quorum")
	f.BoolVarP(&kexec, "kexec", "k", false, "start the kernel that is loaded already")
	f.StringVar(&kernel, "kernel", "", "load this kernel `FILE` and start it")
	f.StringVar(&initrd, "initrd", "", "initramfs `FILE` for --kernel")
	f.StringVar(&line, "append", "", "command line `TEXT` for --kernel")
	round.addFlags(cmd)
	return Manual(cmd, ExitPlain, "shutdown(1)", "clusternode_shutdown(1)", "ssi-drain(1)")
}

func newShutdownNow(env *Env) *cobra.Command {
	var power, halt, reboot, cancel bool
	cmd := &cobra.Command{
		Use: "shutdown [-P|-H|-r|-c] [WHEN [MESSAGE…]]",
		Long: `shutdown shuts this machine down cleanly, then powers it off (-P or -h, the
default), halts it (-H) or reboots it (-r). WHEN is now, +MINUTES or HH:MM; the
default is +1. Until then the node daemon accepts no new work. -c cancels the
shutdown. MESSAGE is recorded as the cause in the cluster history. Requires root.`,
		Example: `  shutdown -r now
  shutdown +10 new power supply
  shutdown -c`,
		Args: Args(0, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			e, params := keeper.PowerOff, api.ShutdownParams{Action: api.ActionPowerOff, Delay: time.Minute}
			switch {
			case cancel:
				params = api.ShutdownParams{Action: api.ActionCancel}
			case halt:
				e, params.Action = keeper.Halt, api.ActionHalt
			case reboot:
				e, params.Action = keeper.Reboot, api.ActionReboot
			}
			if err := setTime(env, &params, args); err != nil {
				return err
			}
			if params.Delay == 0 && !cancel {
				return env.End(e, false)
			}
			res, err := Call[api.ShutdownReply](cmd.Context(), env, api.MethodClusterShutdown, params)
			switch {
			case err != nil:
				return err
			case cancel:
				_, err = fmt.Fprintln(env.Stdout, "The shutdown is cancelled.")
			default:
				_, err = fmt.Fprintf(env.Stdout, "This machine: %s at %s; `shutdown -c` cancels.\n", params.Action,
					res.At.In(time.Local).Format("2006-01-02 15:04"))
			}
			return err
		},
	}
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.BoolVarP(&power, "poweroff", "P", false, "power off (default)")
	f.BoolVarP(&power, "off", "h", false, "same as -P")
	f.BoolVarP(&halt, "halt", "H", false, "halt without powering off")
	f.BoolVarP(&reboot, "reboot", "r", false, "reboot the machine")
	f.BoolVarP(&cancel, "cancel", "c", false, "cancel a scheduled shutdown")
	f.Bool("help", false, "help for shutdown")
	exclusive(cmd, "poweroff", "halt", "reboot", "cancel")
	exclusive(cmd, "off", "halt", "reboot", "cancel")
	return Manual(cmd, ExitPlain, "poweroff(1)", "reboot(1)", "halt(1)", "clusternode_shutdown(1)")
}
