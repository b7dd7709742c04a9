package applet

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"ssi/cfs/client"
	"ssi/internal/config"
	"ssi/internal/feature"
	"ssi/internal/netconf"
)

func newDoctor(env *Env) *cobra.Command {
	var path string
	var all bool
	cmd := &cobra.Command{
		Use: "doctor [--cluster]",
		Long: `doctor tests every kernel feature that ssi uses, and checks the network, clock and
disk. Each line shows ok, warn or missing, the finding, and what to do. doctor
changes nothing and needs no cluster. Run it as root for complete results.

Results in the lab area matter only for ssi lab, and those in the storage area
only for shared disks and mirrors.

--cluster checks all nodes instead. It lists all findings of ssi status
with their severity: critical, warning or notice.`,
		Example: `  ssi doctor
  ssi doctor --cluster
  ssi doctor --json | jq '.[] | select(.level != "ok")'`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if all {
				return doctorCluster(cmd, env)
			}
			opts, err := doctorOptions(cmd.Context(), env, path)
			if err != nil {
				return err
			}
			results := env.Probes(cmd.Context(), opts)
			if err := output(cmd, env, results, func(w io.Writer) { printResults(w, results) }); err != nil {
				return err
			}
			for _, r := range results {
				if r.Failed() {
					return StatusError(StatusFailure)
				}
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&path, "config", config.Path, "`FILE` with the configuration of this node")
	cmd.Flags().BoolVar(&all, "cluster", false, "examine and compare all nodes")
	exclusive(cmd, "cluster", "config")
	cmd.Flags().Bool("json", false, "print the results as JSON")
	return Manual(cmd, "0 this machine can be a node; with --cluster, nothing worse than a notice\n"+
		"1 something required is missing, or the configuration is invalid; with --cluster, a warning or worse\n"+
		"2 usage error",
		"ssi-version(1)", "cluster(1)")
}

// doctorOptions gathers what the probes need from the configuration and, if it
// runs, from the daemon.
func doctorOptions(ctx context.Context, env *Env, path string) (feature.Options, error) {
	conf, err := config.Load(path)
	if err != nil {
		return feature.Options{}, err
	}
	opts := feature.Options{Listen: conf.Listen, StateDir: conf.StateDir}
	opts.Stacks = func() error { return client.ProbeStacks(ctx) }
	opts.LRO, _ = netconf.LinksWithLRO() // the probe of the interfaces reports errors
	opts.Mirror = slices.ContainsFunc(conf.Storage,
		func(s config.Storage) bool { return s.Kind == config.StorageMirror })
	s, err := MeasuredStatus(ctx, env)
	if err != nil {
		return opts, nil //nolint:nilerr // no daemon: that is no finding
	}
	opts.Running = true
	for _, n := range s.Nodes {
		if n.Node != s.Self && n.ClockOffset != nil {
			opts.Clocks = append(opts.Clocks, feature.Clock{Name: n.Name, Offset: *n.ClockOffset})
		}
	}
	return opts, nil
}

func printResults(w io.Writer, results []feature.Result) {
	for _, r := range results {
		text := r.Text
		if r.Todo != "" {
			text += ": " + r.Todo
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", r.Level, r.Area, r.Name, text)
	}
}
