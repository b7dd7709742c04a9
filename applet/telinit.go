package applet

import (
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newTelinit(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "telinit LEVEL",
		Long: `telinit changes the run level of all nodes that are UP and run services:
  1, S     no services; the nodes, their consoles and onnode keep running
  2, 3, 4  all services (multi-user.target)
  5        all services and a graphical login (graphical.target)
A machine that boots later uses the target chosen with systemctl set-default.
Requires root.`,
		Example: `  ssi telinit 1
  ssi telinit 3`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var target string
			switch args[0] {
			case "1", "s", "S":
				target = "rescue.target"
			case "2", "3", "4":
				target = "multi-user.target"
			case "5":
				target = "graphical.target"
			default:
				return Usagef("run level %q: must be 1 to 5; use clusternode_shutdown to halt or reboot", args[0])
			}
			services, err := readServices(cmd.Context(), env)
			if err != nil {
				return err
			}
			s, err := Status(cmd.Context(), env)
			if err != nil {
				return err
			}
			nodes := slices.DeleteFunc(upNodes(s),
				func(n api.NodeInfo) bool { return !slices.Contains(services.Nodes, n.Node) })
			fmt.Fprintf(env.Stdout, "Switching %d node(s) to %s …\n", len(nodes), target)
			return reportEnds(env, "telinit",
				runOn(cmd.Context(), env, "telinit", nodes, []string{"systemctl", "isolate", target},
					func(int) io.WriteCloser { return new(closer) }))
		},
	}
	return Manual(cmd, exitFan, "ssi-service(1)", "clusternode_shutdown(1)")
}
