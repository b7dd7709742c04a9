package cfs

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"ssi/cfs/internal/supervise"
	"ssi/cfs/mounts"
	"ssi/cfs/storage"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/whole"
)

// kindMark records the kind of root with which this machine booted.
const kindMark = keeper.RunDir + "/root-kind"

// KindNow returns the kind of root in effect, and the reason if it differs from ssi.toml. A change to or from CFS
// needs a reboot: running programs keep their root, and must not write to a disk underneath its server.
func KindNow(c config.Config) (kind string, why error) {
	kind, why = configuredKind(c)
	if c.Root == config.RootCFS {
		unfit := supervise.CheckKernel(supervise.KernelRelease())
		if unfit == nil && os.Getppid() != 1 && os.Getenv(keeper.WorldEnv) == "" {
			unfit = errors.New("CFS needs ssi as the init of this machine; reboot and choose the ssi boot entry")
		}
		if unfit != nil {
			kind, why = config.RootLocal, unfit
		}
	}
	first, err := os.ReadFile(kindMark)
	if err != nil {
		_ = whole.Write(kindMark, 0o644, []byte(kind)) // other users of RunDir fail too
		return kind, why
	}
	if was := string(first); was != kind && (Replaces(was) || Replaces(kind)) {
		what := fmt.Sprintf("root = %q", c.Root)
		if kind == config.RootStored {
			what = "the root's [[storage]] table"
		}
		return was, cmp.Or(why, fmt.Errorf("%s in ssi.toml takes effect at the next boot of this machine", what))
	}
	return kind, why
}

// configuredKind returns the kind of root that ssi.toml asks for. It prevents a machine whose root was copied to
// [[storage]] from sharing the outdated original by mistake.
func configuredKind(c config.Config) (kind string, why error) {
	if slices.ContainsFunc(c.Storage, config.Storage.IsRoot) {
		return config.RootStored, nil
	}
	mark := filepath.Join(c.StateDir, storage.RootCopiedFile)
	if _, err := os.Stat(mark); err == nil && (c.Root == config.RootCFS || c.Root == config.RootNFS) {
		return config.RootTaken, fmt.Errorf("this machine's own root is out of date and is not shared; "+
			"restore the root's [[storage]] table in ssi.toml, or remove %s to share the outdated root", mark)
	}
	return c.Root, nil
}

// Takes reports whether, with this kind of root, users get a different root than the one on their machine's disk.
func Takes(kind string) bool { return kind == config.RootStored || kind == config.RootTaken }

// Replaces reports whether, with this kind of root, users get a different root mount than ssi, even if the files are
// the same.
func Replaces(kind string) bool { return kind == config.RootCFS || Takes(kind) }

// Replaced reports whether this machine booted with a kind of root for which Replaces is true.
func Replaced() bool {
	kind, _ := os.ReadFile(kindMark) // missing until the node daemon has run
	return Replaces(string(kind))
}

// Coming reports whether the users' root is going to be replaced but has not been yet.
func Coming() bool {
	_, rooted := mounts.Rooted()
	return Replaced() && !rooted
}

// ExportsOwnRoot reports whether this machine was started to export its own root by CFS.
func ExportsOwnRoot(c config.Config) bool { return bootKind(c) == config.RootCFS }

// StoresRoot reports whether this machine was started with a [[storage]] table for the root.
func StoresRoot(c config.Config) bool { return bootKind(c) == config.RootStored }

func bootKind(c config.Config) string {
	if kind, err := os.ReadFile(kindMark); err == nil {
		return string(kind)
	}
	kind, _ := configuredKind(c) // the node daemon has not run yet
	return kind
}

// Modules returns the kernel modules needed to mount a kind of root. All other modules are loaded from that root.
func Modules(root string) []string {
	if _, disk := config.RootDisk(root); disk {
		return []string{"gfs2", "wireguard"}
	}
	switch s, _ := config.RootServers(root); {
	case root == config.RootLocal || root == config.RootShared || root == config.RootTaken:
		return nil
	case root == config.RootCFS:
		return []string{"fuse", "loop", "wireguard"}
	case s.Ceph:
		return cephModules()
	}
	return []string{"nfsv4", "wireguard"}
}
