package applet

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
)

func newRotateCA(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rotate-ca",
		Short: "replace the cluster's certificate authority",
		Long: `rotate-ca replaces the certificate authority (CA) and renews the certificates of
all nodes that are not revoked. No daemon restarts and no connection between
nodes closes. Afterwards the old CA key and all join tokens are useless. A node
that is down switches to the new CA when it returns.

Nodes keep their own keys. If a node was compromised or its disk may have been
read, run cluster revoke for it first. Requires root.`,
		Example: `  cluster revoke 3 --cause "stolen" && cluster rotate-ca`,
		Args:    Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := requireOneVersion(cmd.Context(), env); err != nil {
				return err
			}
			return answer(cmd, env, api.MethodClusterRotateCA, struct{}{}, printRotation)
		},
	}
	cmd.Flags().Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "cluster-revoke(1)", "cluster-token(1)")
}

func printRotation(w io.Writer, r api.RotateCAReply) {
	fmt.Fprintln(w, "The CA is replaced.")
	for _, n := range r.Renewed {
		if slices.Contains(r.Down, n) {
			fmt.Fprintf(w, "Node %d is down, and switches when it returns. If it is lost, revoke it.\n", n)
		} else {
			fmt.Fprintf(w, "Node %d uses the new CA.\n", n)
		}
	}
	for _, n := range r.Excluded {
		fmt.Fprintf(w, "Node %d has never started, and must join again: ssi cluster token --node %d\n", n, n)
	}
}

// requireOneVersion fails during an upgrade, when an older daemon might refuse the certificates of a new CA.
func requireOneVersion(ctx context.Context, env *Env) error {
	s, err := Call[api.ClusterStatus](ctx, env, api.MethodClusterStatus, api.StatusParams{})
	if err != nil {
		return err
	}
	statusOf := func(n id.Node) (api.UpgradeStatus, error) {
		return Call[api.UpgradeStatus](ctx, env, api.MethodUpgradeStatus, api.UpgradeParams{Node: n})
	}
	own, err := statusOf(s.Self)
	if err != nil {
		return err
	}
	for _, n := range s.Nodes {
		if !n.Works() {
			continue
		}
		runs, err := statusOf(n.Node)
		if err != nil {
			return fmt.Errorf("cannot get the version of node %d: %s; nothing was changed: "+
				"try again when it responds or is DOWN", n.Node, message(err))
		}
		if runs.Version != own.Version || runs.Switching || len(runs.Behind) > 0 {
			return fmt.Errorf("node %d does not run version %s in all its daemons; finish the upgrade first "+
				"(see `ssi doctor --cluster`)", n.Node, own.Version)
		}
	}
	return nil
}
