package applet

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/backup"
	"ssi/internal/api"
	"ssi/internal/whole"
)

func newSnapshot(env *Env) *cobra.Command {
	var p api.SnapshotParams
	var verify bool
	cmd := &cobra.Command{
		Use: "snapshot [--registry | --disk DIR… | --all-disks] [--exclude PATTERN…] [--verify] FILE",
		Long: `snapshot saves a point-in-time copy of the shared root and the registry while
programs keep running on all nodes. It includes everything written before it
started; to a database, restoring it looks like a power failure. Run it as root on
any node. If the root is not shared by CFS, it saves only the registry and prints
a warning.

FILE is a tar archive with a checksum; - is stdout. The file must not exist, is
readable only by root, and appears only when complete. It contains every secret in
the root, so protect it accordingly. It may be stored in the shared root.

--verify checks a snapshot and describes it or its damage. It needs no cluster.`,
		Example: `  ssi snapshot /mnt/usb/web.tar
  ssi snapshot --all-disks --exclude '/var/cache/*' - | zstd >/mnt/usb/web.tar.zst
  ssi snapshot --verify /mnt/usb/web.tar`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if verify {
				r, err := readSnapshot(cmd, env, args[0], "")
				if err != nil {
					return err
				}
				return output(cmd, env, r.Summary, func(w io.Writer) { writeSummary(w, "Verified", r.Summary) })
			}
			return snapshot(cmd, env, p, args[0])
		},
	}
	f := cmd.Flags()
	f.BoolVar(&p.RegistryOnly, "registry", false, "save the registry alone")
	f.StringArrayVar(&p.Disks, "disk", nil, "also save the clusterwide disk mounted at `DIR`")
	f.BoolVar(&p.AllDisks, "all-disks", false, "also save all CFS disks")
	f.StringArrayVar(&p.Exclude, "exclude", nil, "exclude paths that match `PATTERN`, such as '/home/*/.cache'")
	f.BoolVar(&verify, "verify", false, "check FILE instead of writing it; - is stdin")
	f.Bool("json", false, "print the result as JSON; to stderr if the snapshot goes to stdout")
	progressFlag(cmd)
	exclusive(cmd, "verify", "registry", "disk", "all-disks")
	return Manual(cmd, ExitPlain, "ssi-restore(1)", "ssi-mounts(1)")
}

func snapshot(cmd *cobra.Command, env *Env, p api.SnapshotParams, name string) error {
	for _, paths := range [][]string{p.Disks, p.Exclude} {
		for i := range paths {
			if !path.IsAbs(paths[i]) {
				return Usagef("%q must begin with /", paths[i])
			}
			paths[i] = path.Clean(paths[i])
		}
	}
	for _, pattern := range p.Exclude {
		if _, err := path.Match(pattern, ""); err != nil {
			return Usagef("--exclude %q: %v", pattern, err)
		}
	}
	if name == "/dev/stdout" {
		name = "-"
	}
	s, err := saveSnapshot(cmd, env, p, name)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists: choose a new file for the snapshot", name)
	} else if err != nil {
		return fmt.Errorf("no snapshot was taken: %s", message(err))
	}
	if len(s.Dirs) == 0 && !p.RegistryOnly {
		fmt.Fprintln(env.Stderr,
			"The root is not shared by CFS, so this snapshot has no files: back them up separately.")
	}
	told := *env
	if name == "-" {
		told.Stdout = env.Stderr
	}
	return output(cmd, &told, s, func(w io.Writer) { writeSummary(w, "Saved", s) })
}

func saveSnapshot(cmd *cobra.Command, env *Env, p api.SnapshotParams, name string) (s backup.Summary, err error) {
	m := startMeter(cmd, env, 0)
	defer m.stop()
	save := func(w io.Writer) error {
		if isTerminal(w) {
			return errors.New("a snapshot contains secrets and cannot be written to a terminal: " +
				"name a file or use a pipe")
		}
		daemon, err := env.Dial(m.ctx)
		if err != nil {
			return err
		}
		defer func() { _ = daemon.Close() }()
		if s, err = backup.Save(m.ctx, daemon, p, io.MultiWriter(w, m)); m.ctx.Err() != nil {
			return errInterrupted
		}
		return err
	}
	if name == "-" {
		if f, ok := env.Stdout.(*os.File); ok && sizeOf(f) >= 0 {
			_ = f.Chmod(0o600) // the shell has made it by its umask; FAT has no modes
		}
		err = save(env.Stdout)
	} else if at, _ := os.Stat(name); at != nil && at.Mode()&(fs.ModeNamedPipe|fs.ModeCharDevice) != 0 {
		var f *os.File
		if f, err = os.OpenFile(name, os.O_WRONLY, 0); err == nil {
			err = errors.Join(save(f), f.Close())
		}
	} else {
		m.catchSignals()
		err = whole.CreateNew(name, func(f *os.File) error { return save(f) })
	}
	return s, err
}

// sizeOf is that of a regular file, or else -1.
func sizeOf(stream any) int64 {
	if f, ok := stream.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return info.Size()
		}
	}
	return -1
}

func writeSummary(w io.Writer, done string, s backup.Summary) {
	fmt.Fprintf(w, "%s cluster %s as of %s (%s): %s.\n", done, s.Cluster, s.Time.Format(time.RFC3339),
		shortBytes(uint64(s.Bytes)), strings.Join(append([]string{"the registry"}, s.Dirs...), ", "))
	if len(s.Dirs) > 0 && len(s.LeftOut) > 0 {
		fmt.Fprintf(w, "Disks not included in the snapshot: %s.\n", strings.Join(s.LeftOut, ", "))
	}
}
