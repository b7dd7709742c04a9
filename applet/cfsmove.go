package applet

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
)

// moveTimeout is how long `ssi cfs move` waits. The old server first writes all of its cached data to the disk.
const moveTimeout = 10 * time.Minute

func cfsMove(env *Env) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "move DIR NODE", Short: "move the server of a shared disk to another node",
		Long: `move makes NODE the server of the disk mounted at DIR, and waits until it is
ready. NODE finds the disk by its file system UUID and mounts it with the same
options after the current server has unmounted it. Programs on all nodes pause,
and keep their open files, mappings and locks. If NODE cannot serve the disk, the
current server continues. The root can move only if it has a [[storage]] table.
Requires root.

The new server mounts the disk at every boot until you unmount it there.

--force takes a previously moved disk from a server that is down. Switch that
machine off first: mounting a disk on two machines destroys its file system. A
disk listed under [[storage]] in ssi.toml is fenced and needs neither step. If a
mirror has lost its up-to-date leg, --force uses the stale leg on NODE, and the
latest writes are lost.`,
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
			_, err = Call[struct{}](cmd.Context(), env, api.MethodCFSMove, order)
			if errno.Is(err, errno.Unknown) && strings.Contains(err.Error(), api.MoveContinues) {
				fmt.Fprintf(env.Stderr, "Still moving %s to node %d. Ctrl-C ends only the wait.\n", dir, to)
				err = awaitMove(cmd.Context(), env, order)
			}
			if err != nil {
				return err
			}
			fmt.Fprintf(env.Stdout, "Node %d serves %s.\n", to, dir)
			return nil
		},
		ValidArgsFunction: completeMove(env),
	}
	cmd.Flags().BoolVar(&force, "force", false, "take the disk from a server that is down and switched off")
	return Manual(cmd, ExitPlain, "ssi-cfs(1)", "ssi-mounts(1)")
}

// awaitMove follows a move in the registry until it ends. It outlasts restarts of the node daemon and elections.
func awaitMove(ctx context.Context, env *Env, order api.CFSMoveParams) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	for range retry.Until(ctx, 100*time.Millisecond, time.Second) {
		var all []api.MountInfo
		if readKey(ctx, env, api.KeyMounts, &all) != nil {
			continue
		}
		i := slices.IndexFunc(all, func(m api.MountInfo) bool { return m.Dir == order.Dir && m.Kind == api.KindCFS })
		if i < 0 {
			return fmt.Errorf("%s: the disk was unmounted during the move", order.Dir)
		}
		if ended, err := all[i].MoveResult(order.Node); err != nil {
			return fmt.Errorf("%s: %s", order.Dir, strings.ReplaceAll(err.Error(), "\n", "; "))
		} else if ended {
			return nil
		}
	}
	return errno.New(errno.Unknown, "", 0, "%s: the move %s; see `ssi cfs status`", order.Dir, api.MoveContinues)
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
