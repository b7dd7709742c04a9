package mounts

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cluster"
	"ssi/internal/config"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// moveBeneath is MOVE_MOUNT_BENEATH of move_mount(2).
const moveBeneath = 0x200

// Mounter adds file systems to the cfs daemon, mounts them for user processes, and removes them.
type Mounter struct {
	Cluster    *cluster.Cluster
	Daemon     *cfsd.Control
	Supervisor *supervise.Supervisor
	Users      *Namespace
	Guards     *Guards

	StateDir string

	Unreserve func(cfsd.Mount) error // releases a disk's persistent reservation
}

// Mount starts a CFS client and mounts it in the calling thread's namespace. The flags are those of move_mount(2).
func (mt *Mounter) Mount(ctx context.Context, m cfsd.Mount, at string, options []string, flags int) error {
	tree, err := mt.start(ctx, m)
	if err != nil {
		return err
	}
	closeTree := sync.OnceFunc(func() { _ = unix.Close(tree) })
	defer closeTree()
	return mt.Guards.change(ctx, m, func() error {
		defer closeTree() // it would keep the mount busy for the next change
		return mt.place(m, tree, at, options, flags)
	})
}

// start starts a CFS client and returns the descriptor of a detached mount of it.
func (mt *Mounter) start(ctx context.Context, m cfsd.Mount) (tree int, err error) {
	err = sys.OnThread(func() (err error) { // a new thread is in the cfs daemon's mount namespace
		if err = mt.Supervisor.Start(ctx, m); err == nil {
			tree, err = unix.OpenTree(unix.AT_FDCWD, m.Path(), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
		return err
	})
	return tree, err
}

// place holds a detached mount of m, and attaches it in the calling thread's namespace. Call it within Guards.change.
func (mt *Mounter) place(m cfsd.Mount, tree int, at string, options []string, flags int) error {
	var attr unix.MountAttr
	for _, o := range options {
		attr.Attr_set |= catalog.Restrictions()[o]
	}
	err := errors.Join(mt.Guards.hold(m, tree), unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr))
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH|flags)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", at, err)
	}
	return nil
}

// Servable returns the directly mounted disks that should be served by CFS, parents first. It omits disks at the
// directories in local, and disks that cannot store a server's state or lack file handles.
func (mt *Mounter) Servable(mounted []proc.Mount, local []string) (all []proc.Mount) {
	for _, dir := range slices.Sorted(slices.Values(DiskDirs(mounted))) {
		m := Top(mounted, dir)
		if slices.Contains([]string{"ext2", "ext3", "ext4", "xfs", "btrfs"}, m.Kind) && m.Writable() &&
			!slices.Contains(local, dir) && !slices.ContainsFunc(BareDirs(mt.StateDir), AtOrAbove(dir)) {
			all = append(all, m)
		}
	}
	return all
}

// BareDirs returns the directories that ssi and the users of a node both use without CFS.
func BareDirs(stateDir string) []string { return []string{filepath.Dir(config.Path), stateDir} }

// ReplaceDisk hands a disk to the cfs daemon, and atomically replaces the users' mount with a CFS mount of the same
// files.
func (mt *Mounter) ReplaceDisk(ctx context.Context, disk proc.Mount) error {
	m := cfsd.Mount{Node: mt.Cluster.Self(), Dir: disk.Dir, Dev: disk.Dev, Options: strings.Join(disk.Options, ",")}
	plan := mt.Daemon.Plan()
	if i := slices.IndexFunc(plan.Mounts, func(o cfsd.Mount) bool {
		return o.Dir == m.Dir && o.Node == m.Node
	}); i >= 0 {
		m.Source, m.Shared = plan.Mounts[i].Source, plan.Mounts[i].Shared // the disk may have moved here
	}
	m.Disk = m.DiskPath()
	old, served := plan.Mount(m.Name())
	if served && old.Dev != m.Dev {
		return errors.New("other nodes still use the disk that was previously mounted at this directory")
	}
	_, err := mt.checkUnused(ctx, m)
	if err != nil {
		return err
	}
	if m.Number, err = mt.deviceNumber(m); err != nil {
		return fmt.Errorf("choose a device number: %w", err)
	}
	return mt.Guards.change(ctx, m, func() error {
		if err := mt.Guards.guardDirect(ctx, m); err != nil {
			return err
		}
		if !served {
			if err := mt.Users.Do(ctx, func() error {
				return errors.Join(LinkDevice(m.Name(), disk.Source), attachDisk(m))
			}); err != nil {
				return err
			}
		}
		placed, err := mt.swap(ctx, m)
		if !placed && !served {
			err = errors.Join(err, mt.Remove(m))
		}
		return err
	})
}

// checkUnused returns the users' mounts, or errInUse if a process uses the direct mount of m's disk.
func (mt *Mounter) checkUnused(ctx context.Context, m cfsd.Mount) ([]proc.Mount, error) {
	mounted, err := mt.Users.Mounts(ctx)
	if err != nil {
		return nil, err
	}
	var used bool
	switch disk := Top(mounted, m.Dir); {
	case disk.Dev != m.Dev:
		return nil, errors.New("the disk is no longer mounted")
	case len(Children(mounted, disk)) > 0:
		used, err = treeInUse(mounted, m.Dir)
	case guestsUse(m.Dir):
		used = true
	default:
		err = mt.Users.Do(ctx, func() error { used = inUse(m.Dir); return nil })
	}
	if !used && err == nil {
		used, err = copiesInUse(mounted, m.Dir)
	}
	if used {
		return nil, errInUse
	}
	return mounted, err
}

// swap places a CFS mount beneath the direct mount of m's disk, and removes the direct mount. If only the removal
// fails, the CFS mount stays in place for the next attempt.
func (mt *Mounter) swap(ctx context.Context, m cfsd.Mount) (placed bool, err error) {
	tree, err := mt.start(ctx, m)
	if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(tree) }()
	mounted, err := mt.checkUnused(ctx, m) // programs may have entered or mounted while the server started
	if err != nil {
		return false, err
	}
	disk := Top(mounted, m.Dir)
	inner := Children(mounted, disk)
	placed = HasCFS(mounted, m) // by an earlier attempt, or the disk was mounted again on top of CFS
	err = mt.Users.Do(ctx, func() error {
		submounts, err := CloneTrees(inner)
		if err != nil {
			return err
		}
		defer submounts.Close()
		direct, err := CloneTrees([]string{m.Dir})
		if err != nil {
			return err
		}
		defer direct.Close()
		existed := placed
		if existed {
			if err = uncover(ctx, m.Dir, inner); err == nil {
				err = submounts.Attach("/")
			}
		} else if err = mt.place(m, tree, m.Dir, disk.Options, moveBeneath); err == nil {
			placed = true
			// Attach the submounts first, so that no program finds their empty mount points.
			err = errors.Join(submounts.attachAt(tree, m.Dir), uncover(ctx, m.Dir, inner))
		}
		if err != nil || len(inner) == 0 {
			return err
		}
		if err = checkNoneEntered(mounted, m.Dir); err == nil {
			return nil
		}
		undoErr := restoreDirect(ctx, direct, inner, existed)
		placed = existed || undoErr != nil
		return errors.Join(err, undoErr)
	})
	return placed, err
}

// restoreDirect makes a clone of the direct mounts visible again. Unless keepCFS is set, it removes the CFS mount.
func restoreDirect(ctx context.Context, direct Trees, inner []string, keepCFS bool) error {
	dir := direct.dirs[0]
	if keepCFS {
		if err := errors.Join(unix.Chdir(dir), direct.Attach("/")); err != nil {
			return err
		}
		var err error
		for _, at := range inner { // now hidden; the next attempt attaches them again
			err = errors.Join(err, unix.Unmount(at[len(dir)+1:], unix.MNT_DETACH))
		}
		return err
	}
	err := unix.MoveMount(direct.fds[0], "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH|moveBeneath)
	if err != nil {
		return fmt.Errorf("restore the direct mount: %w", err)
	}
	return uncover(ctx, dir, inner)
}

// uncover removes the top mount at dir. If it has no submounts, the kernel checks atomically that it is unused.
func uncover(ctx context.Context, dir string, submounts []string) error {
	if len(submounts) > 0 {
		return unmountAs(ctx, unix.Gettid(), dir, unix.MNT_DETACH)
	}
	err := unmountAs(ctx, unix.Gettid(), dir, 0)
	if errors.Is(err, unix.EBUSY) {
		return errInUse
	}
	return err
}

// attachDisk makes a disk in the calling thread's mount namespace visible to the cfs daemon.
func attachDisk(m cfsd.Mount) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, m.Dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("open_tree: %w", err)
	}
	defer func() { _ = unix.Close(tree) }()
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH,
		&unix.MountAttr{Propagation: unix.MS_PRIVATE}); err != nil {
		return fmt.Errorf("mount_setattr: %w", err)
	}
	return sys.OnThread(func() error {
		cfsd.Detach(m.Disk) // left by a daemon that exited at this point
		return cfsd.Attach(tree, m.Disk)
	})
}

// Remove makes the cfs daemon stop a file system. The caller must be in that daemon's mount namespace.
func (mt *Mounter) Remove(m cfsd.Mount) error {
	_, err := mt.Daemon.Change(func(p *cfsd.Plan) {
		p.Mounts = slices.DeleteFunc(p.Mounts, func(o cfsd.Mount) bool { return o.Name() == m.Name() })
	})
	if mt.Supervisor.Wake(); err != nil || m.Disk == "" {
		return err
	}
	cfsd.Detach(m.Disk) // the server keeps its own reference until it stops
	return mt.Unreserve(m)
}
