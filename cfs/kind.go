package cfs

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/whole"
)

// kindMark has the root of ssi.toml with which this machine was started.
const kindMark = keeper.RunDir + "/root-kind"

// KindNow is the root that this node has, where ssi.toml wants one; why says why that is another one. To and from CFS
// it changes only with a start of the machine: programs that run keep the root that they have, and must not write to
// a disk beneath its server.
func KindNow(c config.Config) (kind string, why error) {
	kind, why = kindOf(c)
	if c.Root == config.RootCFS {
		unfit := checkKernel(release())
		if unfit == nil && os.Getppid() != 1 && os.Getenv(keeper.WorldEnv) == "" {
			unfit = errors.New("CFS needs ssi as the init of this machine: start it by the boot entry ssi")
		}
		if unfit != nil {
			kind, why = config.RootLocal, unfit
		}
	}
	first, err := os.ReadFile(kindMark)
	if err != nil {
		_ = whole.Write(kindMark, 0o644, []byte(kind)) // then nothing works that is in this directory
		return kind, why
	}
	if was := string(first); was != kind && (Replaces(was) || Replaces(kind)) {
		what := fmt.Sprintf("root = %q", c.Root)
		if kind == config.RootStored {
			what = "the [[storage]] of the root"
		}
		return was, cmp.Or(why, fmt.Errorf("%s in ssi.toml counts from the next start of this machine on", what))
	}
	return kind, why
}

// kindOf is the root that ssi.toml asks for. A machine whose root was copied does not share that again by mistake.
func kindOf(c config.Config) (kind string, why error) {
	if slices.ContainsFunc(c.Storage, config.Storage.IsRoot) {
		return config.RootStored, nil
	}
	mark := filepath.Join(c.StateDir, copiedFile)
	if _, err := os.Stat(mark); err == nil && (c.Root == config.RootCFS || c.Root == config.RootNFS) {
		return config.RootTaken, fmt.Errorf("the own root of this machine is out of date, and is not shared: put the "+
			"[[storage]] of the root back into ssi.toml, or remove %s to go back to that state", mark)
	}
	return c.Root, nil
}

// Takes reports whether a kind of root has users live in another one than that on the disk of their machine.
func Takes(kind string) bool { return kind == config.RootStored || kind == config.RootTaken }

// Replaces reports whether it has them live in another mount than ssi, of the same files or of others.
func Replaces(kind string) bool { return kind == config.RootCFS || Takes(kind) }

// Replaced reports whether this machine was started with such a kind.
func Replaced() bool {
	kind, _ := os.ReadFile(kindMark) // none: its daemon has not run
	return Replaces(string(kind))
}

// Coming reports whether it was, and its users do not live there yet.
func Coming() bool {
	_, rooted := Rooted()
	return Replaced() && !rooted
}

// ExportsOwnRoot reports whether this machine was started to export its own root by CFS.
func ExportsOwnRoot(c config.Config) bool {
	if kind, err := os.ReadFile(kindMark); err == nil {
		return string(kind) == config.RootCFS
	}
	kind, _ := kindOf(c) // the node daemon has not run yet
	return kind == config.RootCFS
}

// Modules are those of the kernel that a machine needs to get a root, as ssi.toml names it; all others come from
// there.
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
