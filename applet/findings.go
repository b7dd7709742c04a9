package applet

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/human"
	"ssi/monitor"
	"ssi/monitor/health"
)

// examine queries all nodes for the input of the health model.
func examine(ctx context.Context, env *Env) (health.Snapshot, error) {
	return monitor.Examine(
		func() (*api.ClusterStatus, error) { return MeasuredStatus(ctx, env) },
		func() (api.Loads, error) { return Call[api.Loads](ctx, env, api.ProcessLoads, api.ListLoads{}) },
		func() (api.Facts, error) { return Call[api.Facts](ctx, env, api.MethodFacts, struct{}{}) })
}

// doctorCluster is `ssi doctor --cluster`.
func doctorCluster(cmd *cobra.Command, env *Env) error {
	done := meanwhile(env, "asking the nodes")
	e, err := examine(cmd.Context(), env)
	if done(); err != nil {
		return err
	}
	found := e.Findings(env.Now())
	err = output(cmd, env, found, func(w io.Writer) {
		if len(found) == 0 {
			fmt.Fprintf(w, "All nodes (%d) have answered, and nothing is wrong.\n", len(e.Facts.Nodes))
		}
		for _, f := range found {
			fmt.Fprintf(w, "%s\t%s%s\n", f.Level, printable(f.What), human.Prefixed("\n\t  ", printable(f.Todo)))
		}
	})
	if err == nil && len(found) > 0 && found[0].Level != health.Notice {
		return StatusError(StatusFailure)
	}
	return err
}
