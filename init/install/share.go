package install

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"ssi/internal/config"
	"ssi/internal/proc"
)

// sharedRoot is the root that the options ask for, and the flag that does; "" if they ask for none. The kernel needs
// no look: checkKernel takes none that is too old for CFS.
func sharedRoot(o Options) (root, flag, note string) {
	unfit := ""
	if o.RootFS != "" && !slices.Contains([]string{"ext4", "xfs", "btrfs"}, o.RootFS) {
		unfit = "CFS needs a root on ext4, XFS or Btrfs, and this one is on " + o.RootFS
	}
	switch {
	case o.Storage.Root != "":
		return o.Storage.Root, "--storage", o.Storage.note()
	case o.NFS:
		return config.RootNFS, "--nfs", ""
	case o.CFS:
		return config.RootCFS, "--cfs", unfit
	case !o.Share:
		return "", "", ""
	case unfit != "":
		return config.RootNFS, "--share", unfit + ": it is shared by NFS"
	}
	return config.RootCFS, "--share", ""
}

// checkShared says why a configuration that is there does not do what the options ask for. --share takes either way.
func checkShared(o Options, c config.Config) (note string, err error) {
	wanted, flag, _ := sharedRoot(o)
	root := wanted
	if flag == "--share" && (c.Root == config.RootNFS || c.Root == config.RootCFS) {
		root = c.Root
	}
	switch {
	case flag == "":
	case c.Root != root || !c.Machine.Services:
		return "", fmt.Errorf(
			"nothing was changed: %s: %s exists and is kept: set root = %q there, and services = true in [machine]",
			flag, configFile, root)
	case root == config.RootNFS && wanted == config.RootCFS:
		return fmt.Sprintf("the root stays shared by NFS, as %s says; root = %q there changes that at the next start",
			configFile, wanted), nil
	}
	return "", o.Storage.check(c)
}

// mountedAt is the kind of the file system that is mounted at a directory; "" if none is, or that cannot be told: an
// image in the making gets its own later.
func mountedAt(dir string) (kind string) {
	table, _ := os.ReadFile("/proc/self/mountinfo")
	dir, _ = filepath.EvalSymlinks(dir)
	for _, m := range proc.Mounts(string(table)) {
		if m.Dir == dir {
			kind = m.Kind
		}
	}
	return kind
}
