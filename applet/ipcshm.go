package applet

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/errno"
)

func newIPCShm(env *Env) *cobra.Command {
	return Manual(&cobra.Command{
		Use: "shm [all|regular]", Short: "show or set which new names in /dev/shm are shared",
		Long: `shm shows or sets which new names in /dev/shm all nodes see. With "all", the
setting of a new cluster, these include directories and their contents, symbolic
links, sockets and FIFOs. With "regular", the setting of a cluster that an
earlier release created, they are only the regular files directly in /dev/shm.
Existing names do not change. Setting it requires root.`,
		Example: `  ssi ipc shm
  ssi ipc shm all`,
		Args: Args(0, 1), ValidArgs: []string{api.ShmAll, api.ShmRegular},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				if !slices.Contains(cmd.ValidArgs, args[0]) {
					return Usagef("unknown scope %q; use %s or %s", args[0], api.ShmAll, api.ShmRegular)
				}
				_, err := Call[struct{}](cmd.Context(), env, api.MethodSetShmScope, api.ShmScope{Scope: args[0]})
				return err
			}
			reply, err := Call[api.RegistryGetReply](cmd.Context(), env, api.MethodRegistryGet,
				api.RegistryGetParams{Key: api.KeyShmScope})
			if err == nil || errno.Is(err, errno.NotFound) {
				_, err = fmt.Fprintln(env.Stdout, cmp.Or(string(reply.KV.Value), api.ShmRegular))
			}
			return err
		},
	}, ExitPlain, "ssi-ipc(1)", "localview(1)")
}
