package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/proc"
)

const (
	// gateName is the source and the subtype of a gate.
	gateName = "cfs-gate"
	// gateDrainTime is how long an open gate answers. Later requests fail with ENOTCONN.
	gateDrainTime = 5 * time.Second
)

// A gate is an empty FUSE mount that keeps programs out of the mount that it covers. Their calls wait until the gate
// is unmounted, and then get ESTALE, for which the kernel resolves the path again (filename_lookup in fs/namei.c).
// If its process ends first, all calls fail with ENOTCONN.
type gate struct {
	dir   string
	conn  *fuse.Conn
	mount *os.File // keeps the gate busy
}

// mountGate covers dir in the calling thread's namespace, and in those that it propagates to.
func mountGate(dir string) (*gate, error) {
	conn, mount, err := fuse.Make(gateName, gateName, 0, fuse.Terms{})
	if err != nil {
		return nil, err
	}
	if err := unix.MoveMount(int(mount.Fd()), "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return nil, errors.Join(fmt.Errorf("cover %s: %w", dir, err), conn.Close(), mount.Close())
	}
	return &gate{dir, conn, mount}, nil
}

// open unmounts the gate, which must be the top mount, and lets the waiting calls continue.
func (g *gate) open() error {
	if err := errors.Join(unix.Unmount(g.dir, unix.MNT_DETACH), g.mount.Close()); err != nil {
		return errors.Join(err, g.conn.Close())
	}
	ctx, cancel := context.WithTimeout(context.Background(), gateDrainTime)
	defer cancel()
	return g.conn.ServeUntil(ctx, func(r *fuse.Request) { r.Error(unix.ESTALE) })
}

// abandon leaves the gate mounted, and makes all calls fail.
func (g *gate) abandon() error { return errors.Join(g.conn.Close(), g.mount.Close()) }

func isGate(m proc.Mount) bool { return m.Kind == "fuse."+gateName }

// gated reports whether there is a gate at or above dir. The mounts behind a gate are incomplete.
func gated(mounted []proc.Mount, dir string) bool {
	return slices.ContainsFunc(mounted, func(m proc.Mount) bool { return isGate(m) && AtOrAbove(dir)(m.Dir) })
}
