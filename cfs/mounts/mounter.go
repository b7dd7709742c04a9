package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cluster"
	"ssi/internal/api"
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
	if err := mt.Guards.hold(m, tree); err != nil {
		return fmt.Errorf("mount %s: %w", at, err)
	}
	return attach(tree, at, mountAttr(options, flags), flags)
}

// mountAttr returns the attributes of a CFS mount that is attached with these flags of move_mount(2).
func mountAttr(options []string, flags int) (attr unix.MountAttr) {
	for _, o := range options {
		attr.Attr_set |= catalog.Restrictions()[o]
	}
	if flags&moveBeneath != 0 {
		attr.Propagation = unix.MS_SHARED // for uncoverTree
	}
	return attr
}

func attach(tree int, at string, attr unix.MountAttr, flags int) error {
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
// directories in local, further mounts of a disk, and disks that cannot store a server's state or lack file handles.
func (mt *Mounter) Servable(mounted []proc.Mount, local []string) []proc.Mount {
	var served []proc.Mount
	for _, m := range mt.Daemon.Plan().Mounts {
		if m.Node == mt.Cluster.Self() {
			served = append(served, directMount(m))
		}
	}
	return mt.servableBeside(served, mounted, local)
}

// servableBeside is Servable, given the direct mounts that CFS has already replaced.
func (mt *Mounter) servableBeside(served, mounted []proc.Mount, local []string) (all []proc.Mount) {
	for _, dir := range DiskDirs(mounted) { // oldest first
		m := Top(mounted, dir)
		further := slices.ContainsFunc(served, func(o proc.Mount) bool { return o.Dir != dir && sameVolume(o, m) })
		if canServe(m) && !further && !slices.Contains(local, dir) && !gated(mounted, dir) &&
			!slices.ContainsFunc(BareDirs(mt.StateDir), AtOrAbove(dir)) {
			all, served = append(all, m), append(served, m)
		}
	}
	slices.SortFunc(all, func(a, b proc.Mount) int { return strings.Compare(a.Dir, b.Dir) })
	return all
}

func canServe(m proc.Mount) bool {
	return slices.Contains([]string{"ext2", "ext3", "ext4", "xfs", "btrfs"}, m.Kind) && m.Writable()
}

// BareDirs returns the directories that ssi and the users of a node both use without CFS.
func BareDirs(stateDir string) []string { return []string{filepath.Dir(config.Path), stateDir} }

// ReplaceDisk hands a disk to the cfs daemon, and atomically replaces the users' mount with a CFS mount of the same
// files. It then replaces the disk's bind mounts.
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
			err = errors.Join(err, mt.undo(ctx, m))
		}
		if err != nil {
			return err
		}
		return mt.ReplaceBinds(ctx, m)
	})
}

// checkUnused returns the users' mounts, or errInUse if a process uses a direct mount of m's disk.
func (mt *Mounter) checkUnused(ctx context.Context, m cfsd.Mount) ([]proc.Mount, error) {
	mounted, err := mt.Users.Mounts(ctx)
	if err != nil {
		return nil, err
	}
	disk := Top(mounted, m.Dir)
	if disk.Dev != m.Dev {
		return nil, errors.New("the disk is no longer mounted")
	}
	for _, direct := range append(mt.binds(mounted, disk), disk) {
		if err := mt.checkIdle(ctx, mounted, direct.Dir); err != nil {
			return nil, err
		}
	}
	return mounted, nil
}

// checkIdle returns an error if the users' mount at dir cannot be replaced now.
func (mt *Mounter) checkIdle(ctx context.Context, mounted []proc.Mount, dir string) (err error) {
	var used bool
	switch {
	case len(Children(mounted, Top(mounted, dir))) > 0:
		err = checkMovable(mounted, dir, mt.Daemon.Plan())
	case guestsUse(dir):
		used = true
	default:
		err = mt.Users.Do(ctx, func() error { used = inUse(dir); return nil })
	}
	if !used && err == nil {
		used, err = treeInUse(mounted, dir)
	}
	if used {
		return errInUse
	}
	return err
}

// checkMovable returns an error if uncoverTree cannot move the submounts of the disk at dir.
func checkMovable(mounted []proc.Mount, dir string, plan cfsd.Plan) error {
	tree := mountTree(mounted, dir)
	for _, m := range tree {
		// The inner disk would lose its guard, and the outer disk would hide it on other nodes.
		if inner, ok := plan.Mount(m.Source); ok && m.Kind == api.KindCFS && inner.Dir == m.Dir {
			return fmt.Errorf("%w: it contains a shared disk; unmount %s on its server and mount it again",
				errStaysLocal, m.Dir)
		}
		if m.Dir == dir || !m.Shared || len(Children(tree, m)) == 0 {
			continue
		}
		for _, o := range mounted {
			if o.Shared && o.Dev == m.Dev && !AtOrAbove(o.Dir)(dir) {
				return fmt.Errorf("%w while unmounts in %s can propagate to %s; mount it after the disk is shared",
					errStaysLocal, m.Dir, o.Dir)
			}
		}
	}
	return nil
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
	placed = HasCFS(mounted, m) // by an earlier attempt, or the disk was mounted again on top of CFS
	err = mt.Users.Do(ctx, func() error {
		if !placed {
			if err := mt.place(m, tree, m.Dir, disk.Options, moveBeneath); err != nil {
				return err
			}
			placed = true
		}
		if err := refreshRoot(m); err != nil {
			return err
		}
		if err := removeTop(ctx, mounted, disk); err != nil {
			return err
		}
		return refreshRoot(m)
	})
	if errors.Is(err, unix.EBUSY) {
		err = errInUse
	}
	return placed, err
}

// removeTop unmounts a mount of the calling thread's namespace, and moves its submounts to the mount beneath it.
func removeTop(ctx context.Context, mounted []proc.Mount, top proc.Mount) error {
	call := unmountCall{TID: unix.Gettid(), Path: []byte(top.Dir)}
	if len(Children(mounted, top)) > 0 {
		call.Tree = top.ID
	}
	return call.run(ctx)
}

// refreshRoot updates the attributes of the root directory, which a client caches from its start, after a change
// through the direct mount. It sets the atime, because the server's reply to a change has all attributes.
func refreshRoot(m cfsd.Mount) error {
	return sys.OnThread(func() error { // a new thread is in the cfs daemon's mount namespace
		var cached, stored unix.Stat_t
		err := errors.Join(unix.Stat(m.Path(), &cached), unix.Stat(m.Disk, &stored))
		if err != nil || cached.Ctim == stored.Ctim && cached.Mode == stored.Mode && cached.Uid == stored.Uid &&
			cached.Gid == stored.Gid && cached.Nlink == stored.Nlink {
			return err
		}
		root, err := os.Open(m.Path())
		if err != nil {
			return err
		}
		return errors.Join(os.Chtimes(m.Path(), time.Unix(stored.Atim.Unix()), time.Time{}), root.Sync(), root.Close())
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

// undo takes a disk back from the cfs daemon after a failed attempt to share it. Call it within Guards.change.
//
// The guard flushes through the daemon's mount, so that mount must outlast the server and any pending flush.
func (mt *Mounter) undo(ctx context.Context, m cfsd.Mount) error {
	if err := mt.unplan(m); err != nil {
		return err
	}
	if err := mt.Daemon.AwaitServerEnd(ctx, m); err != nil {
		return err
	}
	if err := mt.Guards.holdDirect(ctx, m); err != nil {
		return err
	}
	return mt.Remove(m)
}

func (mt *Mounter) unplan(m cfsd.Mount) error {
	defer mt.Supervisor.Wake()
	_, err := mt.Daemon.Change(func(p *cfsd.Plan) {
		p.Mounts = slices.DeleteFunc(p.Mounts, func(o cfsd.Mount) bool { return o.Name() == m.Name() })
	})
	return err
}

// Remove makes the cfs daemon stop a file system. The caller must be in that daemon's mount namespace.
func (mt *Mounter) Remove(m cfsd.Mount) error {
	if err := mt.unplan(m); err != nil || m.Disk == "" {
		return err
	}
	cfsd.Detach(m.Disk) // the server keeps its own reference until it stops
	return mt.Unreserve(m)
}
