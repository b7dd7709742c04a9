package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// uncoverTree removes the top mount at dir, and moves its submounts to the shared mount beneath it. It fails with
// EBUSY if the top mount has another ID, or if any mount of the tree is in use.
//
// The kernel checks a mount for users only if it has no submounts (propagate_mount_busy in fs/pnode.c), so the tree is
// taken apart behind a gate. No path names a covered mount, so the last unmount propagates from a copy of the
// namespace that has no gate.
func uncoverTree(ctx context.Context, users *Namespace, dir, id string) error {
	table, err := users.OpenTable(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = table.Close() }()
	copied, err := copyWithoutSubmounts(ctx, users, dir)
	if err != nil {
		return fmt.Errorf("copy the mount namespace: %w", err)
	}
	defer func() { _ = copied.Close() }()
	u := uncovering{dir: dir, id: id, table: table, ungated: namespaceOf(copied)}
	return users.Do(ctx, func() error {
		if err := unix.Chdir(dir); err != nil { // the only way past the gate
			return err
		}
		g, err := mountGate(dir)
		if err != nil {
			return err
		}
		complete, err := u.run(ctx)
		mounted, tableErr := table.Mounts()
		if !complete || !isGate(Top(mounted, dir)) { // programs must not use the empty mount points
			return errors.Join(err, tableErr, g.abandon())
		}
		return errors.Join(err, g.open())
	})
}

// copyWithoutSubmounts returns a copy of a namespace in which the top mount at dir is private and has no submounts.
func copyWithoutSubmounts(ctx context.Context, of *Namespace, dir string) (*os.File, error) {
	unshared := Namespace{Do: func(ctx context.Context, f func() error) error {
		return of.Do(ctx, func() error {
			if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
				return err
			}
			return errors.Join(unix.Mount("", dir, "", unix.MS_REC|unix.MS_PRIVATE, ""), f())
		})
	}}
	copied, err := unshared.OpenProc(ctx, "ns/mnt")
	var mounted []proc.Mount
	if err == nil {
		mounted, err = namespaceOf(copied).Mounts(ctx)
	}
	if err == nil {
		err = namespaceOf(copied).Do(ctx, func() (err error) {
			for _, m := range descendants(mounted, Top(mounted, dir)) {
				err = errors.Join(err, unix.Unmount(m.Dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW))
			}
			return err
		})
	}
	if err != nil {
		_ = copied.Close()
		return nil, err
	}
	return copied, nil
}

// uncovering is the part of uncoverTree that runs behind the gate, with the covered mount as its working directory.
type uncovering struct {
	dir, id string
	table   Table      // of the users' namespace
	ungated *Namespace // from copyWithoutSubmounts
	removed Trees      // clones of the unmounted submounts, parents first, with paths relative to dir
}

// run reports whether all submounts are attached when it returns.
func (u *uncovering) run(ctx context.Context) (complete bool, _ error) {
	defer func() { u.removed.Close() }()
	mounted, err := u.table.Mounts()
	if err != nil {
		return true, err
	}
	// A program that is already inside would miss the submounts while they are gone.
	var used bool
	if err := sys.OnThread(func() (err error) { // a new thread has this node's own /proc
		used, err = treeInUse(mounted, u.dir)
		return err
	}); err != nil {
		return true, err
	}
	if used || Top(mounted, u.dir).Parent != u.id {
		return true, unix.EBUSY
	}
	// The working directory must leave before the last unmount. If that fails, the submounts return through a peer.
	if err := unix.Mount("", ".", "", unix.MS_SHARED, ""); err != nil {
		return true, err
	}
	peer, err := unix.OpenTree(unix.AT_FDCWD, ".", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return true, err
	}
	defer func() { _ = unix.Close(peer) }()
	tree := mountTree(mounted, u.dir)
	if failed := u.unmountSubmounts(tree[:len(tree)-1]); failed != nil {
		err = u.removed.Attach(".")
		return err == nil, errors.Join(err, failed)
	}
	failed := u.unmountCovered(ctx, tree[len(tree)-1])
	err = u.ungated.Do(ctx, func() error {
		if failed != nil {
			if err := unix.Mount("", u.dir, "", unix.MS_PRIVATE, ""); err != nil {
				return err
			}
			if err := unix.MoveMount(peer, "", unix.AT_FDCWD, u.dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
				return err
			}
		}
		return u.removed.Attach(u.dir)
	})
	return err == nil, errors.Join(err, failed)
}

// unmountSubmounts stops at the first mount that is in use.
func (u *uncovering) unmountSubmounts(all []proc.Mount) error {
	for _, m := range all {
		path := "." + m.Dir[len(u.dir):]
		clone, err := CloneTrees([]string{path})
		if err != nil {
			return err
		}
		if err := unix.Unmount(path, unix.UMOUNT_NOFOLLOW); err != nil {
			clone.Close()
			return err
		}
		u.removed = Trees{append(clone.dirs, u.removed.dirs...), append(clone.fds, u.removed.fds...)}
	}
	return nil
}

func (u *uncovering) unmountCovered(ctx context.Context, top proc.Mount) error {
	if err := unix.Chdir("/"); err != nil {
		return err
	}
	if err := u.ungated.Do(ctx, func() error { return unix.Unmount(u.dir, unix.UMOUNT_NOFOLLOW) }); err != nil {
		return err
	}
	// An unmount does not propagate to a mount that has gained a submount. The kernel reuses mount IDs.
	mounted, err := u.table.Mounts()
	if slices.ContainsFunc(mounted, func(m proc.Mount) bool { return m.ID == top.ID && m.Parent == top.Parent }) {
		return unix.EBUSY
	}
	return err
}
