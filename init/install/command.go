package install

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"ssi/applet"
	"ssi/internal/config"
	"ssi/internal/keeper"
)

// Env is what the commands need of the program they are part of.
type Env struct {
	In       io.Reader
	Out, Err io.Writer
	Terminal bool // somebody can answer at In

	Links  []string // names of the commands
	Config []byte   // the example configuration
	// Files are those that a package of ssi brings for other programs, by their paths.
	Files fs.FS

	// Unsupported returns Options.Unsupported for the system in a root directory.
	Unsupported func(root string) []string
	// CheckName returns an error if a cluster cannot have the name.
	CheckName func(name string) error
	// Missing lists the features that this machine's kernel lacks.
	Missing func(ctx context.Context) []string
	// Found founds a cluster in the root directory, as `cluster init` does, and
	// returns what to tell about it.
	Found func(ctx context.Context, root string, o FoundOptions) (string, error)
	// Where is the address of its first node: as told, or with a configuration.
	Where func(root, told string, c config.Config) (addr string, err error)
}

// FoundOptions are those of `cluster init`.
type FoundOptions struct{ Name, Addr string }

// Command is `ssi install`.
func Command(env Env) *cobra.Command {
	var o Options
	var founding FoundOptions
	var noCluster, hooks, mountHelpers bool
	var man, binary, storage string
	var servers []int
	cmd := &cobra.Command{
		Use: "install [--dry-run] [--share | --cfs | --nfs | --storage WHERE] [--root DIR] [--name NAME] " +
			"[--addr HOST:PORT]",
		Short: "make this Debian machine the first node of a cluster",
		Long: `install adds ssi to a Debian system. It installs this program as /sbin/ssi, a link
for each command in /usr/local/bin, and the network boot directory. Unless they
exist, it creates a cluster and /etc/ssi/ssi.toml with the current network
settings. It adds a boot entry "ssi" with init=/sbin/ssi (grub, systemd-boot or
extlinux). The current boot entry is unchanged, and remains the default unless
--default is given.

Each change is first recorded in /var/lib/ssi/install.json. You can therefore
repeat install after an interruption or for a newer version, and ssi uninstall
reverts exactly those changes.

--share makes this system the root of the other machines. It uses the cluster file
system, or NFS if the root is not on ext4, XFS or Btrfs. An existing configuration
is kept, including how it shares the root.

--storage is like --share, but the root survives the loss of this machine. It is
stored on a disk that all --servers can access (shared:DEVICE), on one disk in
each of two servers (mirror:DEVICE,DEVICE), or on external servers
(nfs:SERVER:/PATH, ceph:MONITOR:/PATH). Disks must be blank; this system is copied
to them when it first boots with ssi.

--root DIR installs into a system that is not running, such as a mounted disk or
image. Afterwards, run update-grub in that system.

--hooks prepares a shared root on an external server. It writes only the files
that integrate PAM, login shells, apt and /etc/init.d scripts with the cluster.`,
		Example: `  ssi install --dry-run
  ssi install --name web --share
  ssi install --name web --storage mirror:/dev/sdb,/dev/sda
  ssi install --root /mnt --name web --addr 10.0.0.1`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkRoot(env, &o.Root); err != nil {
				return err
			}
			if mountHelpers {
				return copyFiles(env.Files, helperDir, o.Root)
			}
			if hooks {
				return installHooks(cmd.Context(), env, o.Root)
			}
			err := env.CheckName(founding.Name)
			if err != nil {
				return applet.Usagef("--name: %v", err)
			} else if storage == "" && cmd.Flags().Changed("storage") {
				return applet.Usagef("--storage is empty; it must be %s", storageForms)
			}
			if o.Storage, err = ParseStorage(storage, servers); err != nil {
				return applet.Usagef("%v", err)
			}
			if o.Binary, err = program(binary); err != nil {
				return err
			}
			if o.Man, err = manPages(man); err != nil {
				return err
			}
			o.Links, o.Config, o.Files, o.Out = env.Links, env.Config, env.Files, env.Out
			o.RootFS, o.Unsupported = mountedAt(o.Root), env.Unsupported(o.Root)
			if o.Root == "/" {
				o.Missing = env.Missing(cmd.Context())
				o.Update = runUpdateGrub(env)
				o.Network, o.Addr = ReadNetwork, founding.Addr
			}
			if !noCluster {
				o.Where = func(c config.Config) (string, error) { return env.Where(o.Root, founding.Addr, c) }
				o.Found = func(ctx context.Context, addr string) (string, error) {
					return env.Found(ctx, o.Root, FoundOptions{Name: founding.Name, Addr: addr})
				}
			}
			if err := Install(cmd.Context(), o); err != nil {
				return &applet.MultilineError{Err: err}
			} else if o.DryRun {
				return nil
			}
			enablePAM(cmd.Context(), env, o.Root)
			_, err = fmt.Fprintln(env.Out,
				"Choose the boot entry ssi at the next boot; `ssi uninstall` reverts all changes.")
			return err
		},
	}
	f := cmd.Flags()
	f.BoolVarP(&o.DryRun, "dry-run", "n", false, "print the changes without making them")
	f.StringVar(&o.Root, "root", "/", "install into the system in `DIR`")
	f.BoolVar(&o.Default, "default", false, "make the new boot entry the default")
	f.BoolVar(&o.Share, "share", false, "share this root with diskless machines, and run its services")
	f.BoolVar(&o.CFS, "cfs", false, "like --share, but always use the cluster file system")
	f.BoolVar(&o.NFS, "nfs", false, "like --share, but use the kernel's NFS server")
	f.StringVar(&storage, "storage", "",
		"like --share, but store the root at `WHERE`, so that it survives this machine")
	f.IntSliceVar(&servers, "servers", nil, "the `NODES` that serve the root, in order of preference (default 1,2)")
	f.BoolVar(&noCluster, "no-cluster", false, "do not create a cluster; run cluster init or cluster join later")
	f.BoolVar(&hooks, "hooks", false, "write only the files for PAM, login shells, apt and /etc/init.d")
	f.BoolVar(&mountHelpers, "mount-helpers", false, "write only the helpers of mount(8) and umount(8), for a lab")
	f.Lookup("mount-helpers").Hidden = true
	f.StringVar(&founding.Name, "name", "ssi", "`NAME` of the cluster")
	f.StringVar(&founding.Addr, "addr", "",
		"`HOST[:PORT]` where other nodes reach this one (default: the address of the default route, port 1985)")
	f.StringVar(&man, "man", "", "also install the man pages in `DIR`, as made by make man")
	f.StringVar(&binary, "program", "", "install `FILE` instead of the running binary")
	for _, other := range []string{"dry-run", "default", "share", "cfs", "nfs", "storage"} {
		cmd.MarkFlagsMutuallyExclusive("hooks", other)
	}
	cmd.MarkFlagsMutuallyExclusive("cfs", "nfs", "storage")
	return applet.Manual(cmd, exitInstall, "ssi-uninstall(1)", "cluster-init(1)", "ssi-doctor(1)")
}

// UninstallCommand is `ssi uninstall`.
func UninstallCommand(env Env) *cobra.Command {
	var o UndoOptions
	var yes bool
	cmd := &cobra.Command{
		Use:   "uninstall [--dry-run] [--purge] [--root DIR]",
		Short: "undo what ssi install did",
		Long: `uninstall reverts the changes that install recorded: it restores replaced files
and removes added ones. Files modified since then are kept and listed. The cluster
state stays in /var/lib/ssi. --purge also removes that state and the keys, which
destroys the cluster if this is its only node. --purge asks for confirmation
unless --yes is given.

Do not run it on a system that was booted with ssi; boot the other entry first.`,
		Example: `  ssi uninstall --dry-run
  ssi uninstall
  ssi uninstall --purge --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkRoot(env, &o.Root); err != nil {
				return err
			}
			if o.Root == "/" {
				if !o.DryRun && bootedWithSSI() {
					return errors.New("ssi is the init of this running system: boot the other entry first; " +
						"nothing was changed")
				}
				o.Update = runUpdateGrub(env)
			}
			if o.Purge && !o.DryRun && !yes {
				if err := confirmPurge(env); err != nil {
					return err
				}
			}
			o.Out = env.Out
			if err := Uninstall(cmd.Context(), o); err != nil || o.DryRun {
				return err
			}
			updatePAM(cmd.Context(), env, o.Root)
			return nil
		},
	}
	f := cmd.Flags()
	f.BoolVarP(&o.DryRun, "dry-run", "n", false, "print the changes without making them")
	f.StringVar(&o.Root, "root", "/", "uninstall from the system in `DIR`")
	f.BoolVar(&o.Purge, "purge", false, "also remove the state of the cluster, with its keys")
	f.BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return applet.Manual(cmd, exitInstall, "ssi-install(1)")
}

const exitInstall = "0 done, or there was nothing to do\n1 refused or failed; stderr says why\n2 usage error"

// checkRoot refuses what is no root directory, and others than root on a machine
// that runs.
func checkRoot(env Env, root *string) error {
	abs, err := filepath.Abs(*root)
	if err != nil {
		return err
	}
	*root = abs
	info, err := os.Stat(abs)
	if err != nil {
		return applet.Usagef("--root: %v", err)
	}
	if !info.IsDir() {
		return applet.Usagef("--root %s: not a directory", abs)
	}
	if abs == "/" && os.Geteuid() != 0 {
		return errors.New("only root can change this machine: use sudo; nothing was changed")
	}
	return nil
}

// program reads the file to install.
func program(path string) ([]byte, error) {
	if path == "" {
		exe, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("find the path of this program: %w", err)
		}
		path = exe
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read the program: %w", err)
	}
	if !info.Mode().IsRegular() || info.Size() > maxFile {
		return nil, fmt.Errorf("read the program: %s is not a file of at most %d MiB", path, maxFile>>20)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the program: %w", err)
	}
	if !strings.HasPrefix(string(b), "\x7fELF") {
		return nil, fmt.Errorf("read the program: %s is not a Linux executable", path)
	}
	return b, nil
}

// manPages reads the pages of section 1 in a directory.
func manPages(dir string) (map[string][]byte, error) {
	if dir == "" {
		return nil, nil
	}
	paths, err := filepath.Glob(filepath.Join(dir, "*.1"))
	if err != nil || len(paths) == 0 {
		return nil, fmt.Errorf("--man %s: there are no man pages (*.1)", dir)
	}
	pages := map[string][]byte{}
	for _, path := range paths {
		b, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("--man: %w", err)
		}
		pages[filepath.Base(path)] = b
	}
	return pages, nil
}

// runUpdateGrub makes the boot menu of this machine; nil if it has no such
// program.
func runUpdateGrub(env Env) func(context.Context) error {
	if info, err := os.Stat(updateGrub); err != nil || info.Mode()&0o111 == 0 {
		return nil
	}
	return func(ctx context.Context) error {
		cmd := exec.CommandContext(ctx, updateGrub)
		cmd.Stdout, cmd.Stderr = env.Err, env.Err
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %w", updateGrub, err)
		}
		return nil
	}
}

// bootedWithSSI reports whether process 1 is our program.
func bootedWithSSI() bool {
	if _, inside := keeper.World(); inside {
		return true
	}
	exe, err := os.Readlink("/proc/1/exe")
	return err == nil && strings.TrimSuffix(filepath.Base(exe), " (deleted)") == filepath.Base(Program)
}

// confirmPurge asks for the word.
func confirmPurge(env Env) error {
	if !env.Terminal {
		return applet.Usagef("--purge permanently removes the cluster's keys, " +
			"and there is no terminal for confirmation: use --yes to confirm")
	}
	fmt.Fprintf(env.Err,
		"This permanently removes the cluster state and keys from this machine.\nType purge to continue: ")
	line, err := bufio.NewReader(io.LimitReader(env.In, 100)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if strings.TrimSpace(line) != "purge" {
		return errors.New("not confirmed; nothing was changed")
	}
	return nil
}
