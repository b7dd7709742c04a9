package cfs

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
	"ssi/internal/config"
	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// moveBeneath is MOVE_MOUNT_BENEATH of move_mount(2).
const moveBeneath = 0x200

// mountCFS has the role run a client, and mounts that in the namespace of the calling thread, with flags of
// move_mount(2).
func (r *Root) mountCFS(ctx context.Context, m cfsd.Mount, at string, options []string, flags int) error {
	tree := -1
	if err := sys.OnThread(func() (err error) { // which sees what the role sees
		if err = r.want(ctx, m); err == nil {
			tree, err = unix.OpenTree(unix.AT_FDCWD, m.Path(), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
		return err
	}); err != nil {
		return err
	}
	defer func() { _ = unix.Close(tree) }()
	var attr unix.MountAttr
	for _, o := range options {
		attr.Attr_set |= restrictions()[o]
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

// servable is the disks that users of this node have without CFS, and that all are to have by it; those above first.
// The others have no room for the state of a server, or no handles of files.
func (r *Root) servable(mounted []proc.Mount, local []string) (all []proc.Mount) {
	for _, dir := range slices.Sorted(slices.Values(disks(mounted))) {
		m := topMount(mounted, dir)
		if slices.Contains([]string{"ext2", "ext3", "ext4", "xfs", "btrfs"}, m.Kind) && m.Writable() &&
			!slices.Contains(local, dir) && !slices.ContainsFunc(BareDirs(r.StateDir), above(dir)) {
			all = append(all, m)
		}
	}
	return all
}

// BareDirs returns the directories that ssi and the users of a node both use without CFS.
func BareDirs(stateDir string) []string { return []string{filepath.Dir(config.Path), stateDir} }

// replaceDisk gives a disk to the role, and users the same files by CFS in its place, without a moment between.
func (r *Root) replaceDisk(ctx context.Context, disk proc.Mount) error {
	m := cfsd.Mount{Node: r.Cluster.Self(), Dir: disk.Dir, Dev: disk.Dev, Options: strings.Join(disk.Options, ",")}
	plan := r.Role.Plan()
	if i := slices.IndexFunc(plan.Mounts, func(o cfsd.Mount) bool {
		return o.Dir == m.Dir && o.Node == m.Node
	}); i >= 0 {
		m.Source, m.Shared = plan.Mounts[i].Source, plan.Mounts[i].Shared // it may have moved here
	}
	m.Disk = m.DiskPath()
	old, served := plan.Mount(m.Name())
	if served && old.Dev != m.Dev {
		return errors.New("nodes still use another disk that was there")
	}
	mounted, err := r.mounted(ctx)
	if err != nil {
		return err
	}
	if disk = topMount(mounted, m.Dir); disk.Dev != m.Dev {
		return errors.New("the disk is not there any more")
	}
	if m.Number, err = r.deviceNumber(m); err != nil {
		return fmt.Errorf("choose a device number: %w", err)
	}
	inner := children(mounted, disk)
	byGuests := len(inner) == 0 && guestsUse(m.Dir)
	return r.View(ctx, func() error {
		if byGuests || len(inner) == 0 && inUse(m.Dir) {
			return errors.New("programs use the disk, and would not see what other nodes write: it stays this node's")
		}
		if !served {
			if err := errors.Join(showDevice(m.Name(), disk.Source), giveDisk(m)); err != nil {
				return err
			}
		}
		carried, err := carry(inner)
		defer carried.close()
		if err == nil && !hasCFS(mounted, m) { // else it was mounted once more
			err = r.mountCFS(ctx, m, m.Dir, disk.Options, moveBeneath)
		}
		if err == nil {
			err = unix.Unmount(m.Dir, unix.MNT_DETACH)
		}
		if err == nil {
			return carried.put("/")
		}
		if !served {
			err = errors.Join(err, sys.OnThread(func() error { return r.forget(m) }))
		}
		return err
	})
}

// inUse reports whether a program has something open in a mount: MNT_EXPIRE of umount(2) unmounts at the second call
// only, unless somebody has looked at it meanwhile.
func inUse(dir string) bool {
	_, _ = os.Stat(dir)
	return errors.Is(unix.Unmount(dir, unix.MNT_EXPIRE), unix.EBUSY)
}

// guestsUse is inUse for processes that have come from other nodes, whose mounts are copies.
func guestsUse(dir string) bool {
	return slices.ContainsFunc(ctxnode.Dwellers(), func(pid int) (used bool) {
		_ = sys.InMounts(pid, func() error { used = inUse(dir); return nil }) // else it has ended
		return used
	})
}

// giveDisk shows the role a disk of the calling thread's mount namespace.
func giveDisk(m cfsd.Mount) error {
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
		cfsd.Detach(m.Disk) // of a daemon that ended just then
		return cfsd.Attach(tree, m.Disk)
	})
}

// forget has the role end a file system. The caller sees what the role sees.
func (r *Root) forget(m cfsd.Mount) error {
	_, err := r.Role.Change(func(p *cfsd.Plan) {
		p.Mounts = slices.DeleteFunc(p.Mounts, func(o cfsd.Mount) bool { return o.Name() == m.Name() })
	})
	if r.wakeWatch(); err != nil || m.Disk == "" {
		return err
	}
	cfsd.Detach(m.Disk) // its server has a copy until it has ended
	return r.unreserve(m)
}
