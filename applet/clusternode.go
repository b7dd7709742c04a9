package applet

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
)

// printing makes a command without arguments print one thing of the cluster.
func printing(env *Env, cmd *cobra.Command, what func(*api.ClusterStatus) any, see ...string) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := Status(cmd.Context(), env)
		if err == nil {
			_, err = fmt.Fprintln(env.Stdout, what(s))
		}
		return err
	}
	return Manual(cmd, ExitPlain, see...)
}

func newClusterName(env *Env) *cobra.Command {
	return printing(env, &cobra.Command{
		Use:     "clustername",
		Long:    `clustername prints the name that the cluster got from cluster init.`,
		Example: `  clustername`,
	}, func(s *api.ClusterStatus) any { return s.Name }, "cluster(1)", "clusternode_num(1)")
}

func newNodeNum(env *Env) *cobra.Command {
	return printing(env, &cobra.Command{
		Use:     "clusternode_num",
		Long:    fmt.Sprintf(`clusternode_num prints the number, 1 to %d, of the node it runs on.`, id.MaxNode),
		Example: `  echo "this is node $(clusternode_num) of $(clustername)"`,
	}, func(s *api.ClusterStatus) any { return s.Self }, "cluster(1)", "onnode(1)")
}

// oneNode finds the node that the only argument names; without one, this node.
// A number never used is a node in state NEVERUP.
func oneNode(cmd *cobra.Command, env *Env, args []string) (api.NodeInfo, error) {
	var num id.Node
	if len(args) > 0 {
		var err error
		if num, err = nodeArg(cmd.Context(), env, args[0]); err != nil {
			return api.NodeInfo{}, err
		}
	}
	s, err := Status(cmd.Context(), env)
	if err != nil {
		return api.NodeInfo{}, err
	}
	if num == 0 {
		num = s.Self
	}
	n, ok := s.Find(num)
	if !ok {
		n = api.NodeInfo{Node: num, State: api.NeverUp}
	}
	return n, nil
}

func newGetState(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "clusternode_getstate [NODE]",
		Long: `clusternode_getstate prints the state of a node, or of this one: NEVERUP,
COMINGUP, UP, SHUTDOWN, GOINGDOWN, KCLEANUP, UCLEANUP or DOWN; cluster(1)
explains them. A number that was never used is NEVERUP.`,
		Example: `  clusternode_getstate 2`,
		Args:    Args(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := oneNode(cmd, env, args)
			if err != nil {
				return err
			}
			return output(cmd, env, n, func(w io.Writer) { fmt.Fprintln(w, n.State) })
		},
		ValidArgsFunction: completeNodes(env, false),
	}
	cmd.Flags().Bool("json", false, "print all details of the node as JSON")
	return Manual(cmd, ExitPlain, "cluster(1)", "clusternode_setstate(1)", "clusternode_avail(1)")
}

func newAvail(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "clusternode_avail [NODE]",
		Long: `clusternode_avail prints nothing; its exit status says whether the node, or this
one, is UP.`,
		Example: `  if clusternode_avail 2; then onnode 2 make; else make; fi`,
		Args:    Args(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := oneNode(cmd, env, args)
			if err != nil {
				return &failed{status: StatusUsage, err: err}
			}
			if n.State != api.Up {
				return StatusError(1)
			}
			return nil
		},
		ValidArgsFunction: completeNodes(env, false),
	}
	return Manual(cmd,
		"0 the node is UP\n1 it is not\n2 the state is unknown, or usage error",
		"clusternode_getstate(1)")
}

func newSetState(env *Env) *cobra.Command {
	var cause string
	cmd := &cobra.Command{
		Use: "clusternode_setstate NODE STATE",
		Long: `clusternode_setstate changes the state of a node. The allowed transitions are:
  COMINGUP -> UP
  UP -> SHUTDOWN or GOINGDOWN     no new work, even after a reboot; or let it leave
  SHUTDOWN -> UP or GOINGDOWN
  UCLEANUP -> DOWN
  COMINGUP, UP, SHUTDOWN, GOINGDOWN -> KCLEANUP   declare it dead
If a running node is declared dead, the others refuse it until it rejoins. Requires root.`,
		Example: `  clusternode_setstate 2 SHUTDOWN    no new work for node 2
  clusternode_setstate 2 UP          accept work again`,
		Args: Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			state := api.State(strings.ToUpper(args[1]))
			if !slices.Contains(api.States(), state) {
				return Usagef("%q is not a node state, such as UP or SHUTDOWN", args[1])
			}
			n, err := nodeArg(cmd.Context(), env, args[0])
			if err != nil {
				return err
			}
			_, err = Call[api.SetStateReply](cmd.Context(), env, api.MethodClusterSetState,
				api.SetStateParams{Node: n, State: state, Cause: cause})
			return err
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 1 {
				return []string{"UP", "SHUTDOWN", "GOINGDOWN", "KCLEANUP", "DOWN"}, cobra.ShellCompDirectiveNoFileComp
			}
			return completeNodes(env, false)(cmd, args, word)
		},
	}
	cmd.Flags().StringVar(&cause, "cause", "", "reason to record in the cluster history")
	return Manual(cmd, ExitPlain, "clusternode_getstate(1)", "clusternode_shutdown(1)")
}

func newShutdown(env *Env) *cobra.Command {
	var halt, reboot, cancel, empty, force bool
	var node string
	cmd := &cobra.Command{
		Use: "clusternode_shutdown -h|-r|-c [-N NODE] [--drain [--force]] [WHEN [MESSAGE…]]",
		Long: `clusternode_shutdown makes a node (by default this one) leave the cluster cleanly,
then powers it off (-h) or reboots it (-r). WHEN is now (the default), +MINUTES,
or HH:MM by this node's clock. Until then the node is in state SHUTDOWN and
accepts no new work. MESSAGE is recorded as the cause in the cluster history. -c
cancels a scheduled shutdown. Requires root.

--drain first moves the node's jobs to other nodes, like ssi drain. If something
would be lost, it names that and the node stays on, unless --force is given. A
scheduled shutdown drains again when its time has come, and is cancelled if that fails.
The node takes work again after its next boot.

As in shutdown(8), -h means halt; use --help for this text.`,
		Example: `  clusternode_shutdown -r -N 2 now
  clusternode_shutdown -h -N 3 +10 new power supply
  clusternode_shutdown -c -N 3`,
		Args: Args(0, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			params := api.ShutdownParams{}
			switch {
			case halt:
				params.Action = api.ActionPowerOff
			case reboot:
				params.Action = api.ActionReboot
			case cancel:
				params.Action = api.ActionCancel
			default:
				return Usagef("give -h (halt), -r (reboot) or -c (cancel)")
			}
			if err := setTime(env, &params, args); err != nil {
				return err
			}
			var err error
			if params.Node, err = optionalNode(cmd.Context(), env, node); err != nil {
				return err
			}
			if empty {
				if err := drainBeforeShutdown(cmd.Context(), env, params.Node, force); err != nil {
					return fmt.Errorf("the node was not shut down because draining failed: %w", err)
				}
				params.Drain, params.Force = params.Delay > 0, force // its users can start jobs until then
			}
			res, err := Call[api.ShutdownReply](cmd.Context(), env, api.MethodClusterShutdown, params)
			if err != nil {
				return err
			}
			switch {
			case cancel:
				_, err = fmt.Fprintf(env.Stdout, "The shutdown of node %d is cancelled.\n", res.Node)
			case params.Delay > 0:
				_, err = fmt.Fprintf(env.Stdout, "Node %d: %s at %s; `clusternode_shutdown -c -N %d` cancels.\n",
					res.Node, params.Action, res.At.In(time.Local).Format("2006-01-02 15:04"), res.Node)
			default:
				_, err = fmt.Fprintf(env.Stdout, "Node %d: %s now.\n", res.Node, params.Action)
			}
			return err
		},
	}
	f := cmd.Flags()
	f.SetInterspersed(false)
	f.BoolVarP(&halt, "halt", "h", false, "power the node off")
	f.BoolVarP(&reboot, "reboot", "r", false, "reboot the node")
	f.BoolVarP(&cancel, "cancel", "c", false, "cancel a scheduled shutdown")
	f.StringVarP(&node, "node", "N", "", "the `NODE` (default: this one)")
	f.BoolVar(&empty, "drain", false, "move its processes to other nodes first")
	f.BoolVar(&force, "force", false, "with --drain: shut down even if something is lost")
	f.Bool("help", false, "help for clusternode_shutdown")
	exclusive(cmd, "drain", "cancel")
	exclusive(cmd, "halt", "reboot", "cancel")
	_ = cmd.RegisterFlagCompletionFunc("node", completeNodes(env, false))
	return Manual(cmd, ExitPlain, "clusternode_setstate(1)", "cluster(1)")
}
