package applet

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/whole"
	"ssi/monitor/health"
	"ssi/monitor/support"
)

func newSupport(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "support [FILE]",
		Long: `support collects diagnostic data into a new .tar.gz file; - is stdout. It includes
the cluster's state and history, and each node's settings, logs, mounts and
process names. If the node daemon is not running, it covers only this machine.
Requires root.

It does not read keys, tokens, user values in the registry, or process arguments
and environments. Other text that looks like a password is redacted. Names and
addresses are kept, so review the archive before sharing it.`,
		Example: `  ssi support
  ssi support - | tar tz`,
		Args: Args(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			b := bundle{env: env, dir: "ssi-support-" + env.Now().Format("20060102-150405")}
			name := append(args, b.dir+".tar.gz")[0]
			switch {
			case os.Geteuid() != 0:
				return errors.New("only root may do this")
			case name == "-" && isTerminal(env.Stdout):
				return errors.New("cannot write an archive to a terminal: name a file or use a pipe")
			case name == "-":
				return b.write(cmd.Context(), env.Stdout)
			}
			err := whole.CreateNew(name, func(f *os.File) error { return b.write(cmd.Context(), f) })
			if errors.Is(err, fs.ErrExist) {
				return fmt.Errorf("%s exists: name a new file", name)
			} else if err == nil {
				fmt.Fprintln(env.Stdout, name)
			}
			return err
		},
	}
	return Manual(cmd, ExitPlain, "ssi-doctor(1)", "ssi-status(1)")
}

// bundle is the archive of `ssi support`.
type bundle struct {
	env *Env
	dir string
	tar *tar.Writer
	err error // the first of that
}

func (b *bundle) write(ctx context.Context, w io.Writer) error {
	defer meanwhile(b.env, "asking the nodes")()
	z := gzip.NewWriter(w)
	b.tar = tar.NewWriter(z)
	if s, err := examine(ctx, b.env); err != nil {
		b.lacks("cluster", err)
		b.add("local", support.Collect(ctx, func() (config.Config, error) { return config.Load(config.Path) }))
	} else {
		b.addCluster(ctx, s)
		for _, n := range s.Facts.Nodes {
			own, err := Call[api.SupportFiles](ctx, b.env, api.MethodSupport, api.SupportParams{Node: n.Node})
			if b.add("node"+n.Node.String(), own.Files); err != nil {
				b.lacks("node"+n.Node.String(), err)
			}
		}
	}
	return cmp.Or(b.err, b.tar.Close(), z.Close())
}

func (b *bundle) addCluster(ctx context.Context, s health.Snapshot) {
	all := map[string]any{"status": s.Status, "loads": s.Loads, "nodes": s.Facts, "findings": s.Findings(b.env.Now())}
	for name, method := range map[string]string{"history": api.MethodClusterHistory, "ports": api.MethodPortList} {
		var err error
		if all[name], err = Call[json.RawMessage](ctx, b.env, method, struct{}{}); err != nil {
			all[name] = err.Error()
		}
	}
	for _, key := range []string{api.KeyRoot, api.KeyMounts, api.KeyServices} {
		got, err := Call[api.RegistryGetReply](ctx, b.env, api.MethodRegistryGet,
			api.RegistryGetParams{Key: key, Stale: true})
		if err == nil { // else there is none
			all[path.Base(key)] = json.RawMessage(got.KV.Value)
		}
	}
	files := map[string]string{}
	for name, v := range all {
		var text strings.Builder
		if err := PrintJSON(&text, v); err != nil {
			text.WriteString(err.Error())
		}
		files[name+".json"] = support.Redact(text.String())
	}
	b.add("cluster", files)
}

func (b *bundle) lacks(dir string, why error) {
	fmt.Fprintf(b.env.Stderr, "support: no data collected from %s: %s\n", dir, message(why))
	b.add(dir, map[string]string{"error": support.Redact(why.Error()) + "\n"})
}

func (b *bundle) add(dir string, files map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if b.err == nil {
			b.err = b.tar.WriteHeader(&tar.Header{Name: path.Join(b.dir, dir, path.Base(name)), Mode: 0o600,
				Size: int64(len(files[name])), ModTime: b.env.Now().Truncate(time.Second)})
		}
		if b.err == nil {
			_, b.err = io.WriteString(b.tar, files[name])
		}
	}
}
