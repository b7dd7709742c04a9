package applet

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newRmNode(env *Env, name string) *cobra.Command {
	params := api.MachineRemoveParams{}
	cmd := &cobra.Command{
		Use: name + " MACHINE [--force] [--cause TEXT]",
		Long: name + ` removes a machine from the table (clustertab) and revokes the certificates of
its node, as cluster revoke does: it cannot come back with them. When it is
switched on again it waits for approval, as any unknown machine. A machine whose
node is in the cluster is refused; --force takes it down.

MACHINE is a node number, a name or a MAC address. Requires root.`,
		Example: `  ` + name + ` 3
  ` + name + ` 52:54:00:77:00:03 --force --cause "stolen"`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			params.Machine = args[0]
			return answer(cmd, env, api.MethodMachineRemove, params, func(w io.Writer, res api.MachineRemoveReply) {
				m, what := res.Machine, ""
				if m.Node != 0 {
					what = fmt.Sprintf(" (node %d, %s)", m.Node, m.Name)
				}
				if res.Revoked {
					what += "; its certificates are revoked"
				}
				fmt.Fprintf(w, "%s is removed%s.\n", m.MACs[0], what)
			})
		},
		ValidArgsFunction: completeMachines(env),
	}
	cmd.Flags().BoolVar(&params.Force, "force", false, "remove the machine even if its node is in the cluster")
	cmd.Flags().StringVar(&params.Cause, "cause", "", "reason to record in the cluster history")
	cmd.Flags().Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "clustertab(1)", "addnode(1)", "cluster-revoke(1)", "clusternode_shutdown(1)")
}
