package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cluster"
	"ssi/internal/config"
	"ssi/internal/ctxnode"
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

	StateDir string

	Unreserve func(cfsd.Mount) error // releases a disk's persistent reservation
}

// Mount starts a CFS client and mounts it in the calling thread's namespace. The flags are those of move_mount(2).
func (mt *Mounter) Mount(ctx context.Context, m cfsd.Mount, at string, options []string, flags int) error {
	tree := -1
	if err := sys.OnThread(func() (err error) { // a new thread is in the cfs daemon's mount namespace
		if err = mt.Supervisor.Start(ctx, m); err == nil {
			tree, err = unix.OpenTree(unix.AT_FDCWD, m.Path(), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
		return err
	}); err != nil {
		return err
	}
	defer func() { _ = unix.Close(tree) }()
	var attr unix.MountAttr
	for _, o := range options {
		attr.Attr_set |= catalog.Restrictions()[o]
	}
	err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr)
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH|flags)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", m.Dir, err)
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
	mounted, err := mt.Users.Mounts(ctx)
	if err != nil {
		return err
	}
	if disk = Top(mounted, m.Dir); disk.Dev != m.Dev {
		return errors.New("the disk is no longer mounted")
	}
	if m.Number, err = mt.deviceNumber(m); err != nil {
		return fmt.Errorf("choose a device number: %w", err)
	}
	inner := Children(mounted, disk)
	byGuests := len(inner) == 0 && guestsUse(m.Dir)
	return mt.Users.Do(ctx, func() error {
		if byGuests || len(inner) == 0 && inUse(m.Dir) {
			return errors.New("cannot share the disk while local programs use it: " +
				"they would miss writes from other nodes")
		}
		if !served {
			if err := errors.Join(LinkDevice(m.Name(), disk.Source), attachDisk(m)); err != nil {
				return err
			}
		}
		submounts, err := CloneTrees(inner)
		defer func() { submounts.Close() }()
		if err == nil && !HasCFS(mounted, m) { // otherwise the disk was mounted again on top of CFS
			err = mt.Mount(ctx, m, m.Dir, disk.Options, moveBeneath)
		}
		if err == nil {
			err = unix.Unmount(m.Dir, unix.MNT_DETACH)
		}
		if err == nil {
			return submounts.Attach("/")
		}
		if !served {
			err = errors.Join(err, sys.OnThread(func() error { return mt.Remove(m) }))
		}
		return err
	})
}

// inUse reports whether a process uses the mount at dir. umount(2) with MNT_EXPIRE fails with EBUSY in that case. It
// unmounts only on a second call with no access in between, which the stat prevents.
func inUse(dir string) bool {
	_, _ = os.Stat(dir)
	return errors.Is(unix.Unmount(dir, unix.MNT_EXPIRE), unix.EBUSY)
}

// guestsUse is inUse for processes from other nodes, which have their own copies of the mounts.
func guestsUse(dir string) bool {
	return slices.ContainsFunc(ctxnode.Dwellers(), func(pid int) (used bool) {
		_ = sys.InMounts(pid, func() error { used = inUse(dir); return nil }) // fails if the process has exited
		return used
	})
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
