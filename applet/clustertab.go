package applet

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newClusterTab(env *Env) *cobra.Command {
	var verbose bool
	cmd := &cobra.Command{
		Use: "clustertab [-v]",
		Long: `clustertab lists the machines known to the cluster, sorted by node number, with
unnumbered machines last. A machine is known (allowed to boot), booting (recently
sent a kernel), up (in the cluster), pending (waiting for ssi node approve) or
denied.

PHASE shows the phase that its last boot reached, and the time spent in it. -v
adds the machine's status message, such as why it is waiting, and its kernel
arguments. A line that begins with ! is an alarm: another machine used its
identity, or the node cannot use its root or start its services.`,
		Example: `  clustertab
  clustertab -v
  clustertab --json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return answer(cmd, env, api.MethodMachineList, api.MachineListParams{},
				func(w io.Writer, res api.MachineListReply) {
					printMachines(w, res.Machines, env.Now(), verbose)
					printRootProblems(cmd.Context(), env, w)
					if res.Next != nil {
						fmt.Fprintf(w, "The next %d unknown machine(s) that try to boot will be added, until %s.\n",
							res.Next.Left, stamp(res.Next.Until))
					}
				})
		},
	}
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false,
		"also show each machine's status message and kernel arguments")
	cmd.Flags().Bool("json", false, "print the table as JSON")
	return Manual(cmd, ExitPlain, "addnode(1)", "chnode(1)", "rmnode(1)", "ssi-node(1)", "cluster(1)")
}

// printMachines prints the table, and below it the alarms.
func printMachines(w io.Writer, machines []api.MachineInfo, now time.Time, verbose bool) {
	head := "NODE\tNAME\tMAC\tSTATE\tCLASS\tARCH\tADDRESS\tBOOT\tPHASE\tSEEN"
	if verbose {
		head += "\tARGS\tSAYS"
	}
	fmt.Fprintln(w, head)
	for _, m := range machines {
		node, seen, phase := "-", "-", orDash(m.Phase)
		if m.Node != 0 {
			node = m.Node.String()
		}
		if !m.LastSeen.IsZero() {
			seen = age(now.Sub(m.LastSeen))
		}
		if m.Phase != "" && m.State != api.MachineUp {
			phase = m.Phase + " " + age(now.Sub(m.PhaseSince))
		}
		address := m.Address
		if address == "" {
			address = m.IP
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s", node, orDash(m.Name), strings.Join(m.MACs, ","),
			m.State, orDash(m.Class), orDash(m.Arch), orDash(address), orDash(m.Boot), phase, seen)
		if verbose {
			fmt.Fprintf(w, "\t%s\t%s", orDash(m.Args), orDash(m.Text))
		}
		fmt.Fprintln(w)
	}
	for _, m := range machines {
		if m.Alarm != "" {
			fmt.Fprintf(w, "! %s\n", m.Alarm)
		}
	}
}

// printRootProblems tells what keeps machines that have joined from being of use.
func printRootProblems(ctx context.Context, env *Env, w io.Writer) {
	s, err := MeasuredStatus(ctx, env)
	if err != nil {
		return // `ssi status` says why
	}
	for _, n := range s.Nodes {
		if n.Machine == nil {
			continue
		}
		for _, p := range n.Machine.Parts {
			if p.Wrong != "" && (p.Name == "root" || p.Name == "world") {
				fmt.Fprintf(w, "! %s: %s\n", n.Name, p.Wrong)
			}
		}
	}
}

// completeMachines completes the names of machines, or their MACs.
func completeMachines(env *Env) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		res, err := Call[api.MachineListReply](cmd.Context(), env, api.MethodMachineList, api.MachineListParams{})
		if err != nil || len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var words []string
		for _, m := range res.Machines {
			if m.Name != "" {
				words = append(words, m.Name)
			} else {
				words = append(words, m.MACs[0])
			}
		}
		return words, cobra.ShellCompDirectiveNoFileComp
	}
}
