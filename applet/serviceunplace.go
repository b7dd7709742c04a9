package applet

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/service"
)

func serviceUnplace(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "unplace SERVICE",
		Short: "remove the placement of a service",
		Long: `unplace removes what ssi service place has set. With a shared root, a running
service is stopped and then started where it runs by default. With separate
roots, it keeps running as a service of its machine. Requires root.`,
		Example: `  ssi service unplace redis-server`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, name := cmd.Context(), service.Name("", args[0])
			s, err := readServices(ctx, env)
			if err != nil {
				return err
			}
			var running []string
			if held := s.Held[name]; len(held) > 0 && s.Own[held[0]] == nil {
				running = activeUnits(ctx, env, service.Group(&s, name))
			}
			unplaced, leader, err := service.Unplace(ctx, name)
			if err != nil {
				return notThere(cmd, err)
			}
			if err := service.Reload(ctx); err != nil {
				return err
			}
			if done, err := alsoThere(cmd, env, &s, args); done || err != nil {
				return err
			}
			for _, member := range unplaced {
				if err := awaitUnplaced(ctx, env, member); err != nil {
					return err
				}
			}
			if leader != "" {
				fmt.Fprintf(env.Stdout, "%s follows %s now.\n", name, leader)
				held, err := awaitService(ctx, env, name,
					func(s *api.ServiceState) bool { return s.Follows[name] != "" })
				if err != nil {
					return err
				}
				return startAgain(ctx, env, held[0], running)
			}
			nodes := []id.Node{0}
			if service.OnEveryNode(name) {
				nodes = s.Nodes
			}
			for _, n := range nodes {
				if err := startAgain(ctx, env, n, running); err != nil {
					return fmt.Errorf("%s has no placement now, but %w", name, err)
				}
			}
			fmt.Fprintf(env.Stdout, "%s has no placement now.\n", name)
			return nil
		},
	}
	hereFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-service(1)")
}

// awaitUnplaced waits until no node holds a service, and this node no longer routes requests to its last holder.
func awaitUnplaced(ctx context.Context, env *Env, name string) error {
	ctx, cancel := context.WithTimeout(ctx, serviceTime)
	defer cancel()
	for range retry.Until(ctx, servicePoll, servicePoll) {
		s, err := readServices(ctx, env)
		if _, placed := s.Units[name]; err != nil || !placed && len(s.Held[name]) == 0 && !service.Routed(name) {
			return err
		}
	}
	return errno.New(errno.Timeout, "", 0, "timed out waiting for %s to stop; see `ssi status`", name)
}
