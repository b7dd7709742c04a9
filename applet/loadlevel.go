package applet

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
)

func newLoadLevel(env *Env) *cobra.Command {
	var all bool
	var node string
	cmd := &cobra.Command{
		Use: "loadlevel [-a|-n NODE] [on|off]",
		Long: `loadlevel turns load levelling on or off for this node, for another node, or with
-a for all nodes, including those that join later. Without on or off, it prints
"NODE: on" or "NODE: off" for each node. Only root may change the setting, which
persists across reboots.

Levelling is on by default. It applies to programs listed in
/cluster/etc/loadlevellist or started by bash-ll. A node with levelling off
neither sends nor accepts them; processes that have already migrated stay where
they are.`,
		Example: `  loadlevel -a on
  loadlevel -n 2 off
  loadlevel -a`,
		Args:      Args(0, 1),
		ValidArgs: []string{"on", "off"},
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			if len(args) > 0 && args[0] != "on" && args[0] != "off" {
				return Usagef("levelling must be on or off, not %q", args[0])
			}
			n, err := optionalNode(ctx, env, node)
			if err != nil {
				return err
			}
			if n == 0 && !all {
				status, err := Status(ctx, env)
				if err != nil {
					return err
				}
				n = status.Self
			}
			if len(args) == 0 {
				return printLevelling(ctx, env, n)
			}
			_, err = Call[struct{}](ctx, env, api.LevelSwitch, api.SwitchLevelling{Node: n, On: args[0] == "on"})
			return err
		},
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "all nodes")
	cmd.Flags().StringVarP(&node, "node", "n", "", "this `NODE`, by number or name")
	exclusive(cmd, "all", "node")
	return Manual(cmd, ExitPlain, "loads(1)", "migrate(1)", "ssi-balance(1)")
}

func printLevelling(ctx context.Context, env *Env, n id.Node) error {
	loads, err := Call[api.Loads](ctx, env, api.ProcessLoads, api.ListLoads{Node: n})
	if err != nil {
		return err
	}
	var failures []string
	for _, l := range loads.Loads {
		if l.Error != "" {
			failures = append(failures, l.Error)
		} else {
			fmt.Fprintf(env.Stdout, "%d: %s\n", l.Node, onOff(l.Levelling != nil && *l.Levelling))
		}
	}
	return complain(env, "loadlevel", failures)
}

func onOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

func newBalance(env *Env) *cobra.Command {
	var dryRun bool
	var node string
	cmd := &cobra.Command{
		Use: "balance --dry-run [-n NODE]",
		Long: `balance shows what load levelling would do now on each node, one line per
decision: which process would migrate, where and why, or why it would stay. Only
busy, registered programs are listed. Nothing is moved or stopped, so a listed
process may still be unable to migrate; check with migrate --dry-run. For nodes
with levelling off, it shows what would happen if levelling were on.`,
		Example: `  ssi balance --dry-run
  ssi balance --dry-run -n 2 --json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !dryRun {
				return Usagef("load levelling is automatic; use --dry-run to see what it would do")
			}
			n, err := optionalNode(cmd.Context(), env, node)
			if err != nil {
				return err
			}
			all, err := Call[api.Decisions](cmd.Context(), env, api.LevelExplain, api.ExplainLevelling{Node: n})
			if err != nil {
				return err
			}
			return cmp.Or(output(cmd, env, all, func(w io.Writer) { printDecisions(w, all.Decisions) }),
				complain(env, "balance", all.Errors))
		},
	}
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the decisions without moving anything")
	cmd.Flags().StringVarP(&node, "node", "n", "", "only this `NODE`, by number or name")
	cmd.Flags().Bool("json", false, "print JSON")
	return Manual(cmd, ExitPlain, "loadlevel(1)", "loads(1)", "migrate(1)")
}

func printDecisions(w io.Writer, all []api.Decision) {
	for _, d := range all {
		what := ""
		if d.To != 0 {
			what = fmt.Sprintf("%d %q would move to node %d: ", d.PID, d.Name, d.To)
		} else if d.PID != 0 {
			what = fmt.Sprintf("%d %q stays: ", d.PID, d.Name)
		}
		fmt.Fprintf(w, "node %d: %s%s\n", d.Node, what, d.Why)
	}
}
