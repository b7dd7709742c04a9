package applet

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newChNode(env *Env, name string) *cobra.Command {
	var macs string
	cmd := &cobra.Command{
		Use: name + " MACHINE [--mac MAC[,MAC…]] [--node N] [--name NAME] …",
		Long: name + ` changes a machine's entry in the boot table (see clustertab).
Omitted settings are kept, and an empty value restores the default. Changes apply
from the machine's next boot. The node number and first MAC address cannot change
while the node is in the cluster.

MACHINE is a node number, a name or a MAC address. Requires root.`,
		Example: `  ` + name + ` 3 --name db1 --address 10.0.0.3
  ` + name + ` db1 --mac 52:54:00:77:00:09        its network card was replaced
  ` + name + ` db1 --args ""`,
		Args:              Args(1, 1),
		ValidArgsFunction: completeMachines(env),
	}
	flags := addMachineFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		change, err := flags.change()
		if err != nil {
			return err
		}
		if cmd.Flags().Changed("mac") {
			change.MACs = strings.Split(macs, ",")
		} else if !flags.any() {
			return Usagef("nothing to change: give --mac, --node, --name, --class, --arch, --address, " +
				"--boot or --args")
		}
		return answer(cmd, env, api.MethodMachineChange, api.MachineChangeParams{Machine: args[0], Change: change},
			func(w io.Writer, res api.MachineReply) {
				m := res.Machine
				fmt.Fprintf(w, "Changed: node %d, %s (%s).\n", m.Node, m.Name, strings.Join(m.MACs, ","))
			})
	}
	cmd.Flags().StringVar(&macs, "mac", "", "all `MAC` addresses of the machine, separated by commas")
	cmd.Flags().Bool("json", false, "print the machine as JSON")
	return Manual(cmd, ExitPlain, "clustertab(1)", "addnode(1)", "rmnode(1)")
}
