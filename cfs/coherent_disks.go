package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// moveBeneath is MOVE_MOUNT_BENEATH of move_mount(2).
const moveBeneath = 0x200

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

// hasCFS reports whether users have a file system of the role at its place.
func hasCFS(mounted []proc.Mount, m cfsd.Mount) bool {
	return slices.ContainsFunc(mounted, func(o proc.Mount) bool {
		return o.Kind == api.KindCFS && o.Source == m.Name() && o.Dir == m.Dir
	})
}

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

// diskLook is one look of a node that lives in CFS at the disks of all.
type diskLook struct {
	*enforcer
	mounted []proc.Mount
	planned []cfsd.Mount    // no newer than all
	all     []api.MountInfo // of the registry
	local   []string

	share, withdraw []api.MountInfo
	open            []string // directories where something is tried
	wrong           error
}

// change tries something at a directory.
func (l *diskLook) change(dir string, f func() error) {
	l.open = append(l.open, dir)
	l.try(api.MountInfo{Dir: dir, Source: "its server"}, false, f)
}

// own serves the disks of this node, and ends that for those that somebody has unmounted here.
func (l *diskLook) own(ctx context.Context) {
	self := l.Cluster.Self()
	for _, disk := range l.servable(l.mounted, l.local) {
		if i := slices.IndexFunc(l.all, func(m api.MountInfo) bool {
			return m.Dir == disk.Dir && (m.Node != self || l.owed(m))
		}); i >= 0 {
			l.wrong = errors.Join(l.wrong, fmt.Errorf("%s: the others have there what node %d has mounted", disk.Dir,
				l.all[i].Node))
		} else if !slices.ContainsFunc(l.open, above(disk.Dir)) { // one after the other
			l.change(disk.Dir, func() error { return l.replaceDisk(ctx, disk) })
		}
	}
	comes := func(dir string) bool {
		return !l.displaced(dir) && (slices.ContainsFunc(l.open, above(dir)) || slices.ContainsFunc(l.due, at(dir)))
	}
	for _, m := range l.Role.Plan().Mounts {
		switch {
		case m.Node != self || m.Dir == "/":
		case hasCFS(l.mounted, m):
			if m.Due {
				l.wrong = errors.Join(l.wrong, l.Role.Edit(m.Name(), func(m *cfsd.Mount) { m.Due = false }))
			}
			if !contains(l.all, m.Dir) {
				l.share = append(l.share, diskInfo(m))
			}
		case !comes(m.Dir) && !contains(l.all, m.Dir) && !bound(l.mounted, m):
			l.wrong = errors.Join(l.wrong, l.drain(ctx, m))
		}
	}
	before := l.lacked
	l.lacked = slices.DeleteFunc(slices.Clone(l.all), func(m api.MountInfo) bool {
		return m.Kind != api.KindCFS || m.Node != self || comes(m.Dir) || hasCFS(l.mounted, mountOf(m)) ||
			m.Move.Step != "" || l.owed(m) || isRoot(m)
	})
	// Not at the first look: a machine that ends unmounts everything, and others are to wait for it.
	l.withdraw = slices.DeleteFunc(slices.Clone(l.lacked), func(m api.MountInfo) bool {
		return !contains(before, m.Dir)
	})
}

// displaced reports whether another disk is mounted where this node has served one. It waits for the end of that.
func (l *diskLook) displaced(dir string) bool {
	top := topMount(l.mounted, dir)
	return top.Dir != "" && top.Kind != api.KindCFS && slices.ContainsFunc(l.planned, func(m cfsd.Mount) bool {
		return m.Node == l.Cluster.Self() && m.Dir == dir && m.Dev != top.Dev
	})
}

// owed reports whether users have yet to get a disk that has moved to this node before it started.
func (l *diskLook) owed(info api.MountInfo) bool {
	m, ok := l.Role.Plan().Mount(info.Source)
	return info.Shared.UUID != "" && (!ok || m.Due)
}

// mountOf is a disk that all have, as a client needs it.
func mountOf(info api.MountInfo) cfsd.Mount {
	m := cfsd.Mount{Node: info.Node, Dir: info.Dir, Shared: info.Shared, Number: info.Minor}
	if m.Name() != info.Source {
		m.Source = info.Source
	}
	if info.Move.Step != "" {
		m.To = info.Move.To
	}
	return m
}

// sameDisk matches what the registry has of a file system. The name of one that has moved is given again to the next
// disk that its first server mounts there.
func sameDisk(m cfsd.Mount) func(api.MountInfo) bool {
	return func(info api.MountInfo) bool {
		return info.Dir == m.Dir && info.Source == m.Name() &&
			(info.Node == m.Node || m.Shared.UUID == "" || m.Shared.UUID == info.Shared.UUID)
	}
}

// diskInfo is how the others mount a disk of this node.
func diskInfo(m cfsd.Mount) api.MountInfo {
	options := slices.DeleteFunc(strings.Split(m.Options, ","), func(o string) bool { return restrictions()[o] == 0 })
	return api.MountInfo{Dir: m.Dir, Kind: api.KindCFS, Source: m.Name(), Options: options, Node: m.Node,
		Shared: m.Shared, Minor: m.Number}
}

// bound reports whether users have a file system of the role anywhere.
func bound(mounted []proc.Mount, m cfsd.Mount) bool { return len(mountsOf(mounted, m)) > 0 }

// drain lets go of a disk when no node has it any more, and all that they wrote is on it.
func (l *diskLook) drain(ctx context.Context, m cfsd.Mount) error {
	if _, err := l.Role.Change(func(p *cfsd.Plan) {
		for i := range p.Mounts {
			p.Mounts[i].Draining = p.Mounts[i].Draining || p.Mounts[i] == m
		}
	}); err != nil || !m.Draining {
		l.wakeWatch()
		return err
	}
	return l.forgetUnless(ctx, m, func(is api.CFSMount) bool { return is.Ready || len(is.Sessions) > 0 })
}

// forgetUnless has the role end a file system, unless it says that this is needed.
func (l *diskLook) forgetUnless(ctx context.Context, m cfsd.Mount, needed func(api.CFSMount) bool) error {
	ctx, cancel := context.WithTimeout(ctx, tryTime)
	defer cancel()
	s, err := l.Role.Status(ctx, false)
	if err != nil || slices.ContainsFunc(s.Mounts, func(is api.CFSMount) bool {
		return is.Name == m.Name() && needed(is)
	}) {
		return err
	}
	return l.forget(m)
}

// others mounts the disks of other nodes, and unmounts those that these have not any more.
func (l *diskLook) others(ctx context.Context) {
	self := l.Cluster.Self()
	for _, m := range slices.Backward(l.planned) {
		_, trying := l.trying[m.Dir]
		switch {
		case m.Node == self || m.Dir == "/" || slices.ContainsFunc(l.all, sameDisk(m)):
		case topMount(l.mounted, m.Dir).Source == m.Name():
			l.change(m.Dir, func() error {
				return l.View(ctx, func() error { return unix.Unmount(m.Dir, unix.UMOUNT_NOFOLLOW) })
			})
		case !trying && !bound(l.mounted, m):
			l.wrong = errors.Join(l.wrong, l.forgetUnless(ctx, m, func(is api.CFSMount) bool {
				if is.Journal == 0 {
					return false
				}
				ctx, cancel := context.WithTimeout(ctx, tryTime)
				defer cancel()
				return !is.Connected || l.Role.Flush(ctx, m.Name()) != nil // its node may be away, and come back
			}))
		}
	}
	for _, info := range byDir(l.all) {
		m := mountOf(info)
		m.Due = m.Node == self
		old, known := cfsd.Plan{Mounts: l.planned}.Mount(m.Name())
		if info.Kind != api.KindCFS || m.Due && !l.owed(info) || topMount(l.mounted, m.Dir).Dir != "" ||
			slices.ContainsFunc(l.open, above(m.Dir)) || known && !sameDisk(old)(info) {
			continue
		}
		l.change(m.Dir, func() error {
			return l.View(ctx, func() error {
				if err := os.MkdirAll(m.Dir, 0o755); err != nil {
					return err
				}
				return l.mountCFS(ctx, m, m.Dir, info.Options, 0)
			})
		})
	}
}
