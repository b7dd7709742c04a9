package cfs

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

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

// release is that of the kernel.
func release() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // never fails
	return unix.ByteSliceToString(u.Release[:])
}

// olderThan reports whether a kernel release is known to precede major.minor.
func olderThan(release string, major, minor int) bool {
	var x, y int
	_, err := fmt.Sscanf(release, "%d.%d", &x, &y)
	return err == nil && (x < major || x == major && y < minor)
}

// checkKernel says why a kernel cannot be a client.
func checkKernel(release string) error {
	if olderThan(release, 6, 9) {
		return fmt.Errorf(`CFS needs Linux 6.9 or later, and this is %s: install a newer kernel, or use root = "nfs"`,
			release)
	}
	return nil
}
