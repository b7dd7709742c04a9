package applet

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"ssi/backup"
	"ssi/backup/pax"
	"ssi/internal/id"
)

func newRestore(env *Env) *cobra.Command {
	var o InitOptions
	var registry bool
	cmd := &cobra.Command{
		Use: "restore [--addr HOST:PORT] [--node N] {FILE DIR | --registry [--force] FILE}",
		Long: `restore creates the first node of a new cluster from a snapshot (- is stdin). The
new cluster keeps the old name, user registry keys, machine table, ports and
service placements. All other machines, including nodes of the old cluster, must
join or boot as new machines. Requires root.

The files and node state are written to DIR, which must be new or contain only
directories, such as a new disk with other disks mounted below it. If the snapshot
is truncated or damaged, or the disk is too small, the restored files are removed.

With --registry, no files are restored, and this machine becomes the first node as
with cluster init.`,
		Example: `  ssi restore /mnt/usb/web.tar /target
  zstdcat web.tar.zst | ssi restore --addr 10.0.0.1 - /target
  ssi restore --registry web.tar`,
		Args: Args(1, 2),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			switch {
			case registry == (len(args) == 2), args[len(args)-1] == "":
				return Usagef("name a file, and either a directory or --registry; usage: %s", cmd.UseLine())
			case o.Force && !registry:
				return Usagef("--force requires --registry: files are never replaced")
			case cmd.Flags().Changed("node") && !o.Node.Valid():
				return Usagef("--node %d: node numbers are 1 to %d", o.Node, id.MaxNode)
			case !registry:
				o.Root, err = filepath.Abs(args[1])
			}
			if err = cmp.Or(err, checkAddr("--addr", o.Addr)); err != nil {
				return err
			}
			return restore(cmd, env, args[0], o)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&registry, "registry", false, "restore the registry alone, onto this machine")
	f.BoolVar(&o.Force, "force", false, "forget the cluster this machine belongs to")
	f.StringVar(&o.Addr, "addr", "",
		"`HOST[:PORT]` where other nodes reach the new one (default: as before; with --registry as for cluster init)")
	f.Uint16Var((*uint16)(&o.Node), "node", 0, "node `NUMBER` (default: the number of the old first node)")
	f.Bool("json", false, "print the result as JSON")
	progressFlag(cmd)
	return Manual(cmd, ExitPlain, "ssi-snapshot(1)", "cluster-token(1)")
}

func restore(cmd *cobra.Command, env *Env, name string, o InitOptions) error {
	if os.Geteuid() != 0 {
		return errors.New("only root may do this")
	}
	r, err := readSnapshot(cmd, env, name, o.Root)
	if err != nil {
		return err
	}
	o.Name, o.Profile, o.Node, o.Former, o.Registry = r.Cluster, r.Profile, cmp.Or(o.Node, r.Node), r.Addr, r.Registry
	node, err := env.Bootstrap.Init(cmd.Context(), o)
	if err != nil && o.Root != "" {
		return fmt.Errorf("the files were restored to %s, but node setup failed: %w; "+
			"fix the cause and run `ssi restore --registry` there",
			o.Root, err)
	} else if err != nil {
		return err
	}
	sayPending(env, node.Pending)
	return output(cmd, env, struct {
		InitResult
		Snapshot backup.Summary `json:"snapshot"`
	}{node, r.Summary}, func(w io.Writer) {
		if o.Root == "" {
			r.Dirs = nil
		}
		writeSummary(w, "Restored", r.Summary)
		fmt.Fprintf(w, "%s is node %d of the new cluster %s (%s), at %s.\n", cmp.Or(o.Root, "This machine"), node.Node,
			node.Name, node.ID, node.Addr)
		if o.Root != "" {
			fmt.Fprintln(w, "Before it boots it needs `ssi install --root`, a boot loader, and the new disks and "+
				"interfaces in its fstab and ssi.toml.")
		}
	})
}

// readSnapshot reads and checks all of one. With a directory, that gets its files.
func readSnapshot(cmd *cobra.Command, env *Env, name, dir string) (*backup.Reader, error) {
	in := env.Stdin
	if name == "-" {
		name = "stdin"
	} else {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	if isTerminal(in) {
		return nil, fmt.Errorf("%s is a terminal: name the file of a snapshot, or add a pipe", name)
	}
	m := startMeter(cmd, env, sizeOf(in))
	defer m.stop()
	r, err := backup.NewReader(io.TeeReader(in, m))
	switch {
	case err != nil:
	case dir == "":
		err = r.Files(nil)
	case len(r.Dirs) == 0:
		err = errors.New("the snapshot has no files; `ssi restore --registry` makes this machine a node from it")
	default:
		m.catchSignals()
		return r, extract(r, name, dir)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return r, nil
}

func extract(r *backup.Reader, name, dir string) error {
	target, err := pax.OpenTarget(dir)
	if err != nil {
		return err
	}
	defer target.Close()
	if err = r.Files(target.Add); err == nil {
		err = target.Finish()
	}
	if err != nil {
		return errors.Join(fmt.Errorf("cannot restore %s: %w", name, err), target.Undo())
	}
	return nil
}
