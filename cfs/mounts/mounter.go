package mounts

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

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
	defer func() { _ = unix.Close(tree) }()
	return place(tree, at, options, flags)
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

// place attaches a detached mount in the calling thread's namespace.
func place(tree int, at string, options []string, flags int) error {
	var attr unix.MountAttr
	for _, o := range options {
		attr.Attr_set |= catalog.Restrictions()[o]
	}
	err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr)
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
	mt.Guards.arming.RLock()
	defer mt.Guards.arming.RUnlock()
	defer func() { _ = unix.Close(tree) }() // it keeps the new mount busy
	mounted, err := mt.checkUnused(ctx, m)  // programs may have entered or mounted while the server started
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
		if placed {
			if err := uncover(m.Dir, inner); err != nil {
				return err
			}
			return submounts.Attach("/")
		}
		if err := place(tree, m.Dir, disk.Options, moveBeneath); err != nil {
			return err
		}
		placed = true
		// Attach the submounts first, so that no program finds their empty mount points.
		return errors.Join(submounts.attachAt(tree, m.Dir), uncover(m.Dir, inner))
	})
	if err == nil {
		err = mt.Guards.arm(ctx, m.Name())
	}
	return placed, err
}

// uncover removes the top mount at dir. If it has no submounts, the kernel checks atomically that it is unused.
func uncover(dir string, submounts []string) error {
	if len(submounts) > 0 {
		return unix.Unmount(dir, unix.MNT_DETACH)
	}
	err := unix.Unmount(dir, 0)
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
