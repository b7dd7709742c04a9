package applet

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func cfsMove(env *Env) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "move DIR NODE", Short: "have another node serve a disk that both reach",
		Long: `move has NODE serve the disk that is mounted at DIR, and waits for that. NODE
finds it by the UUID of its file system, and mounts it with the same options once
its present server has unmounted it. Programs on all nodes see a pause, and keep
their open files, mappings and locks. If NODE cannot serve it, the present server
goes on. The root moves only if it has a [[storage]]. Only root may do it.

From then on its server mounts the disk at each start, until umount there.

--force takes a disk that has moved before from a server that is down. Switch
that machine off first: two that mount a disk destroy its file system. A disk of
[[storage]] in ssi.toml is fenced, and needs neither. Of a mirror whose good leg
is lost, --force takes the stale one of NODE: the last writes are lost.`,
		Example: `  ssi cfs move /srv/big 3`,
		Args:    Args(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			to, err := nodeArg(cmd.Context(), env, args[1])
			if err != nil {
				return err
			}
			dir, err := filepath.Abs(args[0]) // by its name alone: its server may be down
			if err != nil {
				return err
			}
			order := api.CFSMoveParams{Dir: dir, Node: to, Force: force}
			if _, err := Call[struct{}](cmd.Context(), env, api.MethodCFSMove, order); err != nil {
				return err
			}
			fmt.Fprintf(env.Stdout, "Node %d serves %s.\n", to, dir)
			return nil
		},
		ValidArgsFunction: completeMove(env),
	}
	cmd.Flags().BoolVar(&force, "force", false, "its server is down, and known to be switched off")
	return Manual(cmd, ExitPlain, "ssi-cfs(1)", "ssi-mounts(1)")
}

// completeMove offers the disks of CFS, and then the nodes.
func completeMove(env *Env) completer {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return completeNodes(env, false)(cmd, args[1:], word)
		}
		var all []api.MountInfo
		var dirs []string
		ctx, cancel := context.WithTimeout(context.Background(), completionTimeout)
		defer cancel()
		_ = readKey(ctx, env, api.KeyMounts, &all) // then there is nothing to offer
		for _, m := range all {
			if m.Kind == api.KindCFS {
				dirs = append(dirs, fmt.Sprintf("%s\tserved by node %d", m.Dir, m.Node))
			}
		}
		return dirs, cobra.ShellCompDirectiveNoFileComp
	}
}
