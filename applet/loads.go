package applet

import (
	"cmp"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newLoads(env *Env) *cobra.Command {
	var node, timeout string
	var verbose bool
	cmd := &cobra.Command{
		Use: "loads [-v] [-n NODE]",
		Long: `loads prints the load of each node that is UP, as "NODE: VALUE" lines. The
value is 100 × tasks / CPUs, where tasks is the average number of runnable tasks
over the last minute or, if that is more, over the last five seconds: 100 means
that every CPU has one task to run, 0 that the node is idle. fast, fastnode and
"onnode best" choose the node with the lowest load.

-v adds the measurements that load levelling uses.`,
		Example: `  loads
  loads -n 2
  loads --json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			n, err := optionalNode(cmd.Context(), env, node)
			if err != nil {
				return err
			}
			req := api.ListLoads{Node: n, Local: env.LocalView()}
			if timeout != "" {
				if req.Timeout, err = parseMillis(timeout); err != nil {
					return err
				}
			}
			loads, err := Call[api.Loads](cmd.Context(), env, api.ProcessLoads, req)
			if err != nil {
				return err
			}
			var failures []string
			err = output(cmd, env, loads, func(w io.Writer) {
				for _, l := range loads.Loads {
					switch {
					case l.Error != "":
					case verbose && l.Levelling != nil:
						fmt.Fprintf(w, "%d: %d  %d tasks on %d CPUs of %d MHz, %d MiB available, "+
							"pressure cpu %d%% memory %d%%, levelling %s\n", l.Node, l.Value, l.Running, l.CPUs,
							l.Speed, l.MemAvailable>>20, l.CPUPressure, l.MemPressure, onOff(*l.Levelling))
					default:
						fmt.Fprintf(w, "%d: %d\n", l.Node, l.Value)
					}
				}
			})
			for _, l := range loads.Loads {
				if l.Error != "" {
					failures = append(failures, l.Error)
				}
			}
			return cmp.Or(err, complain(env, "loads", failures))
		},
	}
	cmd.Flags().StringVarP(&node, "node", "n", "", "only this `NODE`, by number or name")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also print tasks, CPUs, memory and pressure")
	cmd.Flags().StringVar(&timeout, "timeout", "", "wait at most `DURATION` for each node (default 2s)")
	cmd.Flags().Bool("json", false, "print all details as JSON")
	return Manual(cmd,
		"0 success\n1 failure, or a node did not answer; stderr says which and why\n2 usage error",
		"fast(1)", "fastnode(1)", "loadlevel(1)", "onnode(1)", "top(1)")
}
