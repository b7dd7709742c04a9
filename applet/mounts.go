package applet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
)

// mounts is what the command mounts prints.
type mounts struct {
	Root    *api.RootInfo   `json:"root"` // nil: each node has its own
	Mounts  []api.MountInfo `json:"mounts"`
	Mirrors []api.Mirror    `json:"mirrors,omitempty"`
}

func newMounts(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "mounts [ls]",
		Long: `mounts lists the file systems common to all nodes that use the shared root: the
root itself, other disks of its server, and clusterwide mounts. Mounting or
unmounting a network file system (NFS, CephFS, CIFS …) or a shared-disk file
system (GFS2, OCFS2) with mount(8) or fstab(5) affects all nodes, including those
that join later. The option x-ssi.local keeps a mount on one node. In fstab,
x-ssi.node=N marks a line for node N, which has the disk. ssi status reports
failed mounts. ssi mount is an alias.

Mirrors are listed last, with their devices and resync progress.`,
		Example: `  ssi mounts
  mount -t nfs filer:/srv /srv
  mount -o x-ssi.local -t nfs filer:/scratch /scratch`,
		ValidArgs: []string{"ls"},
		Args:      cobra.MatchAll(Args(0, 1), cobra.OnlyValidArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			var m mounts
			if err := errors.Join(readKey(cmd.Context(), env, api.KeyRoot, &m.Root),
				readKey(cmd.Context(), env, api.KeyMounts, &m.Mounts)); err != nil {
				return err
			}
			if err := m.readMirrors(cmd.Context(), env); err != nil {
				return err
			}
			return output(cmd, env, m, func(w io.Writer) { printMounts(w, m) })
		},
	}
	cmd.Flags().Bool("json", false, "print all details as JSON")
	return Manual(cmd, ExitPlain, "ssi-status(1)", "clreg(1)")
}

// readKey reads what the registry has as JSON; nothing changes if there is no such key.
func readKey(ctx context.Context, env *Env, key string, into any) error {
	reply, err := Call[api.RegistryGetReply](ctx, env, api.MethodRegistryGet, api.RegistryGetParams{Key: key})
	if errno.Is(err, errno.NotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(reply.KV.Value, into); err != nil {
		return fmt.Errorf("registry key %s: %w", key, err)
	}
	return nil
}

func (m *mounts) readMirrors(ctx context.Context, env *Env) error {
	if m.Root == nil || !m.Root.CFS {
		return nil
	}
	reply, err := Call[api.RegistryListReply](ctx, env, api.MethodRegistryList,
		api.RegistryListParams{Prefix: api.KeyMirrors})
	if err != nil {
		return err
	}
	m.Mirrors = make([]api.Mirror, len(reply.KVs))
	for i, kv := range reply.KVs {
		if err := json.Unmarshal(kv.Value, &m.Mirrors[i]); err != nil {
			return fmt.Errorf("registry key %s: %w", kv.Key, err)
		}
	}
	return nil
}

func printMounts(w io.Writer, m mounts) {
	cfg, _ := config.Load(config.Path) // the daemon says what is wrong
	if m.Root == nil && cfg.Root == config.RootShared {
		fmt.Fprintln(w,
			"All nodes start with the same root (`root = \"shared\"`); later mounts are node-local.")
		return
	}
	if m.Root == nil {
		fmt.Fprintln(w, "Each node has its own root and mounts; set `root` in ssi.toml to share them.")
		return
	}
	fmt.Fprintln(w, "DIRECTORY\tFROM\tKIND\tMOUNTED BY")
	from := fmt.Sprintf("node %d", m.Root.Node)
	if m.Root.Outside && len(m.Root.Hosts) > 0 {
		from = m.Root.Hosts[0].String() + ":" + m.Root.Path
	}
	if m.Root.Device != "" {
		from = m.Root.Device
	}
	if m.Root.CFS {
		from += ", by CFS"
	}
	if !slices.ContainsFunc(m.Mounts, func(f api.MountInfo) bool { return f.Dir == "/" }) {
		fmt.Fprintf(w, "/\t%s\troot\t-\n", from)
	}
	for _, d := range m.Root.Disks {
		fmt.Fprintf(w, "%s\t%s\tdisk\t-\n", d, from)
	}
	for _, f := range m.Mounts {
		fmt.Fprintf(w, "%s\t%s\t%s\tnode %d%s\n", f.Dir, f.Source, f.Kind, f.Node, heirs(m.Root.Storage, f))
	}
	if len(m.Mirrors) > 0 {
		fmt.Fprintln(w, "\nMIRROR OF\tDEVICE\tPRIMARY\tLEGS")
	}
	for _, d := range m.Mirrors {
		fmt.Fprintf(w, "%s\t/dev/drbd%d\tnode %d\t%s\n", d.Dir, d.Minor, d.Primary, d.Health())
	}
}

// heirs says who takes a disk over.
func heirs(all []api.Storage, f api.MountInfo) (text string) {
	i := slices.IndexFunc(all, func(s api.Storage) bool { return s.Dir == f.Dir })
	if i < 0 || all[i].Kind == api.StorageExternal {
		return ""
	} else if !f.Shared.Reserved() {
		return "; no takeover, see ssi status"
	}
	for _, n := range all[i].Servers {
		if n != f.Node {
			text += ", then " + n.String()
		}
	}
	return text
}
