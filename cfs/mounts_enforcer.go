package cfs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/fstab"
	"ssi/internal/keeper"
	"ssi/internal/proc"
)

const (
	// maxMounts is how many file systems all nodes mount.
	maxMounts = 256
	// lookTime is how often a node looks at its mounts.
	lookTime = 2 * time.Second
	// againTime is the pause after a mount that failed.
	againTime = 30 * time.Second
	// tryTime is how long others wait for one.
	tryTime = time.Second

	// optionsFile is where mount(8) notes options such as fstab.OptionLocal.
	optionsFile = "/run/mount/utab"
)

// enforce mounts on this node what others mount, and tells them of its own, until ctx ends. The node lives in the
// shared root: all have the same directories.
func (r *Root) enforce(ctx context.Context) {
	e := enforcer{Root: r, had: map[string]bool{}, missed: map[string]bool{}, failed: map[string]failure{},
		trying: map[string]attempt{}}
	defer func() {
		_ = e.mounts.Close()
		if err := e.disks.stop(); err != nil {
			r.Log.Warn("disks of this node", "op", "mounts", "err", err)
		}
	}()
	e.readLines(ctx)
	if err := r.View(ctx, makeLocksFile); err != nil && ctx.Err() == nil {
		r.Log.Warn("`ssi lock` may not work", "op", "locks", "err", err)
	}
	tick := time.NewTicker(lookTime)
	defer tick.Stop()
	var calm <-chan time.Time
	for {
		var err error
		if e.mounts.File == nil {
			e.mounts, err = r.openMounts(ctx)
		}
		if err == nil {
			err = e.look(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		r.tellMounts(err, e.failed)
		select {
		case <-ctx.Done():
			return
		case <-r.hurried:
			tick.Reset(hurriedLook)
			calm = time.After(hurryTime)
		case <-calm:
			tick.Reset(lookTime)
		case <-tick.C:
		}
	}
}

// enforcer is what enforce remembers.
type enforcer struct {
	*Root
	mounts mountTable
	disks  diskServer
	fstab  []fstab.Mount      // the lines for this node
	due    []fstab.Mount      // those that it has not mounted since its start
	had    map[string]bool    // directories where this node had what all have
	missed map[string]bool    // those where it did not at the last look
	lacked []api.MountInfo    // its own disks that all have by CFS, and it had not at the last look
	failed map[string]failure // by directory
	trying map[string]attempt
}

// failure is why a mount is not as it should be.
type failure struct {
	err error
	at  time.Time
}

// look does what there is to do now.
func (e *enforcer) look(ctx context.Context) error {
	for dir := range e.trying {
		e.ended(dir, time.Millisecond)
	}
	mounted, err := e.mounts.read()
	if err != nil {
		return err
	}
	planned := e.Role.Plan().Mounts
	view := e.Cluster.Registry().Stale()
	root, err := placeIn(view)
	if err != nil {
		return err
	}
	all, revision, err := mountsIn(view)
	if err != nil {
		return err
	}
	if err := changedOver(mounted, root); err != nil {
		return err
	}
	_, stays := os.Stat(keeper.EndMark)
	leaving := e.Cluster.Leaving() || stays == nil
	disks := diskLook{enforcer: e, mounted: mounted, planned: planned, all: all, local: localDirs(e.fstab)}
	var served []api.MountInfo
	if rootMount(mounted).Kind != api.KindCFS {
		served, disks.wrong = e.serveDisks(ctx, mounted, root)
	} else if !leaving {
		disks.own(ctx)
		disks.wrong = errors.Join(disks.wrong, e.guardUnmounts(ctx))
		disks.others(ctx)
	} else {
		for _, m := range planned { // the cfs daemon flushes at a shutdown, and then ends
			e.guards.remove(m.Name())
		}
	}
	here := append(candidates(mounted, root, e.Cluster.Self(), disks.local), served...)
	for _, m := range all {
		if e.disks.owns(m) { // that of an earlier life of this machine is none that it has to mount
			e.had[m.Dir] = true
		}
	}
	plain := slices.DeleteFunc(slices.Clone(all), func(m api.MountInfo) bool { return m.Kind == api.KindCFS })
	p := compare(here, plain, e.had)
	e.remember(here, plain, &p, leaving)
	maps.DeleteFunc(e.failed, func(dir string, _ failure) bool {
		return !contains(p.mount, dir) && !contains(p.unmount, dir) && !slices.ContainsFunc(e.due, at(dir)) &&
			!slices.Contains(disks.open, dir)
	})
	for _, m := range p.unmount {
		e.try(m, false, func() error {
			return e.View(ctx, func() error { return unix.Unmount(m.Dir, unix.UMOUNT_NOFOLLOW) })
		})
	}
	for _, m := range p.mount {
		e.try(m, true, func() error { return e.mount(ctx, m) })
	}
	return errors.Join(disks.wrong, e.mountLines(ctx, mounted), e.tellOthers(ctx, p, &disks, revision))
}

// tellOthers writes what a look has found to share and to withdraw.
func (e *enforcer) tellOthers(ctx context.Context, p plan, disks *diskLook, revision uint64) error {
	share, withdraw := slices.Concat(p.share, disks.share), slices.Concat(p.withdraw, disks.withdraw)
	if len(share)+len(withdraw) == 0 {
		return nil
	}
	now := slices.DeleteFunc(slices.Clone(disks.all), func(m api.MountInfo) bool { return contains(withdraw, m.Dir) })
	if err := e.shareMounts(ctx, append(now, share...), revision); err != nil {
		return err
	}
	for _, m := range p.share {
		e.had[m.Dir] = true
	}
	for _, m := range p.withdraw {
		delete(e.had, m.Dir)
	}
	return nil
}

// remember notes what this node has of what all have, and takes out of the plan what was missed only now: a machine
// that ends unmounts everything, and must not do so for all.
func (e *enforcer) remember(here, all []api.MountInfo, p *plan, leaving bool) {
	for _, m := range here {
		if contains(all, m.Dir) {
			e.had[m.Dir] = true
		}
	}
	missed := map[string]bool{}
	for _, m := range p.withdraw {
		missed[m.Dir] = true
	}
	p.withdraw = slices.DeleteFunc(p.withdraw, func(m api.MountInfo) bool { return !e.missed[m.Dir] || leaving })
	e.missed = missed
}

// attempt is a change that was begun.
type attempt struct {
	there bool // whether this node has what all have, then
	done  chan error
}

// try changes a mount here, not too often if that fails; there is as in attempt.
func (e *enforcer) try(m api.MountInfo, there bool, change func() error) {
	if _, begun := e.trying[m.Dir]; !begun {
		if time.Since(e.failed[m.Dir].at) < againTime {
			return
		}
		done := make(chan error, 1)
		e.trying[m.Dir] = attempt{there, done}
		// nobody waits for its end: the kernel lets a mount wait for a server that is gone
		go func() { done <- change() }()
	}
	if !e.ended(m.Dir, tryTime) {
		e.failed[m.Dir] = failure{err: fmt.Errorf("%s does not answer yet", m.Source)}
	}
}

// ended notes what came of an attempt, if it ends within a time.
func (e *enforcer) ended(dir string, within time.Duration) bool {
	a := e.trying[dir]
	select {
	case err := <-a.done:
		delete(e.trying, dir)
		if err != nil {
			e.failed[dir] = failure{err, time.Now()}
			return true
		}
		delete(e.failed, dir)
		e.had[dir] = a.there
		e.due = slices.DeleteFunc(e.due, at(dir))
		return true
	case <-time.After(within):
		return false
	}
}

// mount mounts what another node has.
func (e *enforcer) mount(ctx context.Context, m api.MountInfo) error {
	e.prepareLocks(ctx, m)
	// A line of fstab may have the password; readLines says what is wrong with them.
	lines, _ := e.lines(ctx)
	if i := slices.IndexFunc(lines, at(m.Dir)); i >= 0 && lines[i].Spec == m.Source {
		return e.mountLine(ctx, lines[i])
	}
	options := m.Options
	if strings.HasPrefix(m.Kind, "nfs") {
		options = append(slices.Clone(options), "clientaddr="+e.own(false)[0].String())
	}
	flags, data := proc.MountFlags(options)
	return e.View(ctx, func() error {
		if err := os.MkdirAll(m.Dir, 0o755); err != nil {
			return err
		}
		return unix.Mount(m.Source, m.Dir, m.Kind, flags, data)
	})
}

// tellMounts reports what is not mounted as it should be.
func (r *Root) tellMounts(err error, failed map[string]failure) {
	for _, dir := range slices.Sorted(maps.Keys(failed)) {
		err = errors.Join(err, fmt.Errorf("%s: %w", dir, failed[dir].err))
	}
	var s api.PartInfo
	if err != nil {
		s.Wrong = "not mounted as on other nodes: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		s.Todo = fmt.Sprintf("it is tried again every %v; `ssi mounts` lists what all nodes mount", againTime)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mountStatus = s
}

// MountStatus is what others see of the mounts.
func (r *Root) MountStatus() api.PartInfo {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mountStatus
}

// hurry makes enforce check the mounts more often for a while.
func (r *Root) hurry() {
	select {
	case r.hurried <- struct{}{}:
	default:
	}
}

// readLines notes what this node has to mount at its start.
func (e *enforcer) readLines(ctx context.Context) {
	lines, err := e.lines(ctx)
	if err != nil {
		e.Log.Warn("mounts of this node", "op", "mounts", "err", err)
	}
	e.fstab = lines
	if _, err := os.Stat(fstabMark); err == nil { // a table may be new
		lines = withExternal(nil, storageOf(e.Storage))
	}
	for _, m := range lines {
		if m.Type == "swap" && !m.Has("noauto") && e.Memory { // a machine with a disk has its own from its start
			m.Dir = m.Spec // the name by which its failure is told
		} else if !m.Wanted() {
			continue
		}
		e.due = append(e.due, m)
	}
}

// mountLines tries those that are not mounted yet, each after those that it needs.
func (e *enforcer) mountLines(ctx context.Context, mounted []proc.Mount) error {
	e.due = slices.DeleteFunc(e.due, func(m fstab.Mount) bool {
		return slices.ContainsFunc(mounted, func(o proc.Mount) bool { return o.Dir == m.Dir })
	})
	for _, m := range slices.Clone(e.due) {
		if slices.ContainsFunc(e.due, m.Needs) {
			continue
		}
		e.try(api.MountInfo{Dir: m.Dir, Source: m.Spec}, false, func() error {
			if moved, err := e.hasMoved(ctx, m.Dir); moved || err != nil {
				return err
			}
			return e.mountLine(ctx, m)
		})
	}
	if len(e.due) > 0 {
		return nil
	}
	if _, err := os.Stat(fstabMark); err == nil {
		return nil
	}
	return os.WriteFile(fstabMark, nil, 0o644)
}

// makeLocksFile is called where users live.
func makeLocksFile() error {
	f, err := os.OpenFile(api.LocksFile, os.O_RDONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Chmod(0o666), f.Close())
}
