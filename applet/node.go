package applet

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

// newNode is `ssi node approve` and so on. Without arguments `ssi node` is a role,
// the daemon: see Main.
func newNode(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "node COMMAND",
		Long: `An unknown machine that boots from the network waits, with a line on its console,
until an operator approves it. Without a command, ssi node is the node daemon,
which the system starts.`,
		Example: `  ssi node ls
  ssi node approve 52:54:00:77:00:05
  ssi node deny 52:54:00:77:00:06`,
		Args: NeedSubcommand,
		RunE: func(*cobra.Command, []string) error { return nil }, // never: NeedSubcommand refuses
	}
	cmd.AddCommand(nodeApprove(env), nodeDeny(env), nodeList(env))
	return Manual(cmd, ExitPlain, "addnode(1)", "clustertab(1)", "rmnode(1)")
}

func nodeApprove(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "approve MAC [--node N] [--name NAME] …",
		Short: "admit a pending or denied machine",
		Long: `approve adds a machine to the boot table (see clustertab). A pending machine joins
immediately, and a denied machine at its next boot. First compare the MAC address
with the one on the machine's console. Requires root.`,
		Example: `  ssi node approve 52:54:00:77:00:05
  ssi node approve 52:54:00:77:00:05 --node 5 --name db2`,
		Args:              Args(1, 1),
		ValidArgsFunction: completeMachines(env),
	}
	flags := addMachineFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		change, err := flags.change()
		if err != nil {
			return err
		}
		return answer(cmd, env, api.MethodMachineApprove, api.MachineApproveParams{Machine: args[0], Change: change},
			func(w io.Writer, res api.MachineReply) {
				m := res.Machine
				fmt.Fprintf(w, "%s is approved: node %d, %s.\n", m.MACs[0], m.Node, m.Name)
			})
	}
	cmd.Flags().Bool("json", false, "print the machine as JSON")
	return Manual(cmd, ExitPlain, "addnode(1)", "clustertab(1)", "rmnode(1)")
}

func nodeDeny(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "deny MAC",
		Short: "refuse all boot requests from a machine",
		Long: `deny refuses a machine that is waiting for approval or has not tried to boot yet.
The machine shows the refusal on its console. rmnode removes the entry, and
approve admits the machine. Requires root.`,
		Example: `  ssi node deny 52:54:00:77:00:06`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return answer(cmd, env, api.MethodMachineDeny, api.MachineDenyParams{Machine: args[0]},
				func(w io.Writer, res api.MachineReply) {
					fmt.Fprintf(w, "%s is denied.\n", res.Machine.MACs[0])
				})
		},
		ValidArgsFunction: completeMachines(env),
	}
	cmd.Flags().Bool("json", false, "print the machine as JSON")
	return Manual(cmd, ExitPlain, "ssi-node(1)", "rmnode(1)", "clustertab(1)")
}

func nodeList(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "list the machines that wait for approval or are denied",
		Long: `ls lists unknown machines that have tried to boot, and denied machines. clustertab
lists all machines.`,
		Example: `  ssi node ls`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := Call[api.MachineListReply](cmd.Context(), env, api.MethodMachineList, api.MachineListParams{})
			if err != nil {
				return err
			}
			res.Machines = slices.DeleteFunc(res.Machines, func(m api.MachineInfo) bool {
				return m.State != api.MachinePending && m.State != api.MachineDenied
			})
			return output(cmd, env, res, func(w io.Writer) {
				fmt.Fprintln(w, "MAC\tSTATE\tARCH\tADDRESS\tFIRST\tSEEN\tPHASE")
				for _, m := range res.Machines {
					seen := "-"
					if !m.LastSeen.IsZero() {
						seen = age(env.Now().Sub(m.LastSeen))
					}
					fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", strings.Join(m.MACs, ","), m.State,
						orDash(m.Arch), orDash(m.IP), stamp(m.FirstSeen), seen, orDash(m.Phase))
				}
			})
		},
	}
	cmd.Flags().Bool("json", false, "print them as JSON")
	return Manual(cmd, ExitPlain, "ssi-node(1)", "clustertab(1)")
}
