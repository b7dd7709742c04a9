package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/proc"
)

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
