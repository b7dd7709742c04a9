package mounts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/internal/api"
	"ssi/internal/proc"
)

// diskPass is the part of an Enforcer pass that handles disks when the root is on CFS.
type diskPass struct {
	*Enforcer
	mounted []proc.Mount
	planned []cfsd.Mount    // read before all, so never newer
	all     []api.MountInfo // the clusterwide mounts
	local   []string

	share, withdraw []api.MountInfo
	changing        []string // directories with an attempt in this pass
	err             error
}

// change attempts a mount or unmount at dir.
func (l *diskPass) change(dir string, f func() error) {
	l.changing = append(l.changing, dir)
	l.try(api.MountInfo{Dir: dir, Source: "its server"}, false, f)
}

// attempting reports whether an attempt is in progress at or above dir. Its mounts may be incomplete.
func (l *diskPass) attempting(dir string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(l.attempts)), AtOrAbove(dir))
}

// postpone treats the mounts at dirs as local in this pass, unless sharing them has begun.
func (l *diskPass) postpone(dirs []string) {
	for _, dir := range dirs {
		if !catalog.HasDir(l.all, dir) && !l.attempting(dir) && Top(l.mounted, dir).Kind != api.KindCFS {
			l.local, l.pass.busy = append(l.local, dir), append(l.pass.busy, dir)
		}
	}
}

// conflict reports that this node has another disk at the directory of a clusterwide mount.
func (l *diskPass) conflict(with api.MountInfo) {
	err := fmt.Errorf("%s: cannot share this disk, because node %d already shares a mount at that directory; "+
		"unmount the disk", with.Dir, with.Node)
	l.pass.conflicts[with.Dir], l.err = err, errors.Join(l.err, err)
}

// reconcileLocal serves this node's disks, and stops serving those that were unmounted here.
func (l *diskPass) reconcileLocal(ctx context.Context) {
	self := l.Cluster.Self()
	for _, m := range l.mounted {
		if isGate(m) && !l.attempting(m.Dir) {
			l.err = errors.Join(l.err, fmt.Errorf("%s: sharing this disk was interrupted; if that persists, "+
				"unmount everything at and below the directory and mount it again", m.Dir))
		}
	}
	for _, disk := range l.Mounter.Servable(l.mounted, l.local) {
		if i := slices.IndexFunc(l.all, func(m api.MountInfo) bool {
			return m.Dir == disk.Dir &&
				(m.Node != self || l.awaitsMount(m) || l.displaced(m.Dir) && HasCFS(l.mounted, catalog.ToPlan(m)))
		}); i >= 0 {
			l.conflict(l.all[i])
		} else if !slices.ContainsFunc(l.changing, AtOrAbove(disk.Dir)) && !l.releasingBelow(disk.Dir) &&
			!l.attempting(filepath.Dir(disk.Dir)) { // parents first
			l.change(disk.Dir, func() error {
				// ReplaceDisk would miss an inner disk that was unmounted since this pass began.
				if err := checkMovable(l.mounted, disk.Dir, cfsd.Plan{Mounts: l.planned}); err != nil {
					return err
				}
				return l.Mounter.ReplaceDisk(ctx, disk)
			})
		}
	}
	expected := func(dir string) bool {
		return !l.displaced(dir) &&
			(slices.ContainsFunc(l.changing, AtOrAbove(dir)) || slices.ContainsFunc(l.pending, LineAt(dir)))
	}
	for _, m := range l.Daemon.Plan().Mounts {
		rival := slices.IndexFunc(l.all, func(o api.MountInfo) bool { return o.Dir == m.Dir && o.Source != m.Name() })
		switch {
		case m.Node != self:
		case m.Dir == "/":
			l.reconcileBinds(ctx, m)
		case HasCFS(l.mounted, m) && rival >= 0: // two nodes have mounted a disk at the same time
			l.conflict(l.all[rival])
		case HasCFS(l.mounted, m):
			if m.Due {
				l.err = errors.Join(l.err, l.Daemon.Edit(m.Name(), func(m *cfsd.Mount) { m.Due = false }))
			}
			covered := Top(l.mounted, m.Dir).Dev == m.Dev || gated(l.mounted, m.Dir)
			if !covered && l.reconcileBinds(ctx, m) && !catalog.HasDir(l.all, m.Dir) && !l.attempting(m.Dir) {
				l.share = append(l.share, catalog.FromPlan(m))
			}
		case !expected(m.Dir) && (rival >= 0 || !catalog.HasDir(l.all, m.Dir)) && !mountedAnywhere(l.mounted, m):
			l.err = errors.Join(l.err, l.drain(ctx, m))
		}
	}
	before := l.missingDisks
	l.missingDisks = slices.DeleteFunc(slices.Clone(l.all), func(m api.MountInfo) bool {
		return m.Kind != api.KindCFS || m.Node != self || expected(m.Dir) || HasCFS(l.mounted, catalog.ToPlan(m)) ||
			m.Move.Step != "" || l.awaitsMount(m) || catalog.IsRoot(m)
	})
	// Withdraw only in the second pass. A machine that shuts down unmounts everything, and its clients should wait for
	// it to return.
	l.withdraw = slices.DeleteFunc(slices.Clone(l.missingDisks), func(m api.MountInfo) bool {
		return !catalog.HasDir(before, m.Dir)
	})
}

// reconcileBinds replaces the further direct mounts of a served disk. It returns true if there is none to replace.
func (l *diskPass) reconcileBinds(ctx context.Context, m cfsd.Mount) bool {
	disk := directMount(m)
	for _, o := range bypassing(l.mounted, disk, append(l.Mounter.exempt(), l.local...)) {
		l.err = errors.Join(l.err, fmt.Errorf("%s: this mount reaches the files of %s without CFS, "+
			"so programs can read old data; unmount it and bind it again", o.Dir, m.Dir))
	}
	if len(l.Mounter.binds(l.mounted, disk)) == 0 {
		return true
	}
	l.change(m.Dir, func() error {
		return l.Guards.withTurn(ctx, m, func() error { return l.Mounter.ReplaceBinds(ctx, m) })
	})
	return false
}

// releasingBelow reports whether this node still serves a disk that was unmounted from below dir. A disk at dir would
// hide it on the other nodes, which could then not unmount it.
func (l *diskPass) releasingBelow(dir string) bool {
	return !l.attempting(dir) && slices.ContainsFunc(l.planned, func(m cfsd.Mount) bool {
		return m.Node == l.Cluster.Self() && m.Dir != dir && AtOrAbove(m.Dir)(dir) && !m.Due &&
			Top(l.mounted, m.Dir).Dir == "" && !slices.ContainsFunc(l.pending, LineAt(m.Dir))
	})
}

// displaced reports whether a new disk is mounted at a directory where this node still serves an old one. The new disk
// must wait until the old one is released.
func (l *diskPass) displaced(dir string) bool {
	top := Top(l.mounted, dir)
	return top.Dir != "" && top.Kind != api.KindCFS && slices.ContainsFunc(l.planned, func(m cfsd.Mount) bool {
		return m.Node == l.Cluster.Self() && m.Dir == dir && m.Dev != top.Dev
	})
}

// awaitsMount reports whether a disk that moved to this node before it booted has yet to be mounted for users.
func (l *diskPass) awaitsMount(info api.MountInfo) bool {
	m, ok := l.Daemon.Plan().Mount(info.Source)
	return info.Shared.UUID != "" && (!ok || m.Due)
}

// drain releases a disk once all nodes have unmounted it and their writes are stored.
func (l *diskPass) drain(ctx context.Context, m cfsd.Mount) error {
	if _, err := l.Daemon.Change(func(p *cfsd.Plan) {
		for i := range p.Mounts {
			p.Mounts[i].Draining = p.Mounts[i].Draining || p.Mounts[i] == m
		}
	}); err != nil || !m.Draining {
		l.Supervisor.Wake()
		return err
	}
	return l.removeUnless(ctx, m, func(is api.CFSMount) bool { return is.Ready || len(is.Sessions) > 0 })
}

// removeUnless stops a file system, unless needed returns true for its status.
func (l *diskPass) removeUnless(ctx context.Context, m cfsd.Mount, needed func(api.CFSMount) bool) error {
	ctx, cancel := context.WithTimeout(ctx, attemptWait)
	defer cancel()
	s, err := l.Daemon.Status(ctx, false)
	if err != nil || slices.ContainsFunc(s.Mounts, func(is api.CFSMount) bool {
		return is.Name == m.Name() && needed(is)
	}) {
		return err
	}
	return l.Mounter.Remove(m)
}

// reconcileRemote mounts the disks of other nodes, and unmounts those that have been withdrawn.
func (l *diskPass) reconcileRemote(ctx context.Context) {
	self := l.Cluster.Self()
	for _, m := range slices.Backward(l.planned) {
		_, trying := l.attempts[m.Dir]
		switch {
		case m.Node == self || m.Dir == "/" || slices.ContainsFunc(l.all, catalog.SameDisk(m)):
		case Top(l.mounted, m.Dir).Source == m.Name():
			l.change(m.Dir, func() error {
				return l.Guards.withoutHold(ctx, m, func() error {
					return l.Users.Do(ctx, func() error { return unix.Unmount(m.Dir, unix.UMOUNT_NOFOLLOW) })
				})
			})
		case !trying && !mountedAnywhere(l.mounted, m):
			l.err = errors.Join(l.err, l.removeUnless(ctx, m, func(is api.CFSMount) bool {
				if is.Journal == 0 {
					return false
				}
				ctx, cancel := context.WithTimeout(ctx, attemptWait)
				defer cancel()
				return !is.Connected || l.Daemon.Flush(ctx, m.Name()) != nil // an absent server may return
			}))
		}
	}
	for _, info := range catalog.SortedByDir(l.all) {
		m := catalog.ToPlan(info)
		m.Due = m.Node == self
		old, known := cfsd.Plan{Mounts: l.planned}.Mount(m.Name())
		if info.Kind != api.KindCFS || m.Due && !l.awaitsMount(info) || Top(l.mounted, m.Dir).Dir != "" ||
			gated(l.mounted, m.Dir) ||
			slices.ContainsFunc(l.changing, AtOrAbove(m.Dir)) || known && !catalog.SameDisk(old)(info) {
			continue
		}
		l.change(m.Dir, func() error {
			err := l.Users.Do(ctx, func() error {
				if err := os.MkdirAll(m.Dir, 0o755); err != nil {
					return err
				}
				return l.Mounter.Mount(ctx, m, m.Dir, info.Options, 0)
			})
			if err != nil || !m.Due {
				return err
			}
			// Do not leave this to the next pass, which would undo an unmount that comes before it.
			return l.Daemon.Edit(m.Name(), func(m *cfsd.Mount) { m.Due = false })
		})
	}
}
