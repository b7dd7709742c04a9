package cfs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/fstab"
	"ssi/internal/id"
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

// reachable are the kinds of file systems that every node can mount by itself.
func reachable() []string {
	return []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "beegfs", "afs", "9p", "gfs2", "ocfs2"}
}

// plan is what a node has to do about its mounts.
type plan struct {
	share, withdraw []api.MountInfo // tell all nodes
	mount, unmount  []api.MountInfo // here
}

func contains(list []api.MountInfo, dir string) bool {
	return slices.ContainsFunc(list, func(m api.MountInfo) bool { return m.Dir == dir })
}

// compare says what is to be done about what is mounted here and what all have. had are the directories where both
// were the case before: who unmounts there, does it for all nodes.
func compare(here, all []api.MountInfo, had map[string]bool) (p plan) {
	for _, m := range here {
		switch {
		case contains(all, m.Dir):
		case had[m.Dir]:
			p.unmount = append(p.unmount, m)
		default:
			p.share = append(p.share, m)
		}
	}
	for _, m := range all {
		switch {
		case contains(here, m.Dir):
		case had[m.Dir]:
			p.withdraw = append(p.withdraw, m)
		default:
			p.mount = append(p.mount, m)
		}
	}
	slices.Reverse(p.unmount) // what is mounted in another goes first
	return p
}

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

// mountsIn is what the registry has, and when that was written.
func mountsIn(view registry.View) (all []api.MountInfo, revision uint64, err error) {
	e, err := view.Get(api.KeyMounts)
	if err != nil {
		return nil, 0, nil //nolint:nilerr // there is none: the key is valid
	}
	if err := json.Unmarshal(e.Value, &all); err != nil {
		return nil, 0, fmt.Errorf("registry key %s: %w", api.KeyMounts, err)
	}
	return all, e.Mod, nil
}

// shareMounts writes what all nodes have to mount, if nobody else did since revision.
func (r *Root) shareMounts(ctx context.Context, all []api.MountInfo, revision uint64) error {
	if len(all) > maxMounts {
		return fmt.Errorf("%d mounts for all nodes, at most %d", len(all), maxMounts)
	}
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	done, err := r.Cluster.Registry().Txn(ctx, true, []*registry.Compare{registry.Check(api.KeyMounts, revision)},
		registry.PutOp(api.KeyMounts, b, 0))
	if err != nil {
		return fmt.Errorf("tell the others of mounts: %w", err)
	}
	// the next look sees it
	_, err = r.Cluster.Revision().Wait(ctx, func(now uint64) bool { return now >= done.Revision })
	return err
}

// candidates is what of the mounts of this node all should have. local are the directories where mounts stay on it.
func candidates(mounted []proc.Mount, root Place, self id.Node, local []string) []api.MountInfo {
	var list []api.MountInfo
	for _, m := range mounted {
		ofRoot := !root.Outside && len(root.Hosts) > 0 && m.Source == root.sourceOf(m.Dir) // a disk of its server
		own := len(root.Hosts) > 0 && strings.HasPrefix(m.Source, root.sourceOf(keptDir)+"/")
		if own || !slices.Contains(reachable(), m.Kind) || m.Root != "/" || m.Dir == "/" || ownDir(m.Dir) || ofRoot ||
			slices.Contains(local, m.Dir) ||
			strings.HasPrefix(m.Dir, keptDir+"/") ||
			slices.ContainsFunc(list, func(o api.MountInfo) bool { return o.Dir == m.Dir }) {
			continue
		}
		list = append(list,
			api.MountInfo{Dir: m.Dir, Kind: m.Kind, Source: m.Source, Options: portable(m.Options), Node: self})
	}
	return list
}

// portable is options without those of one node.
func portable(options []string) []string {
	return slices.DeleteFunc(slices.Clone(options), func(o string) bool { return strings.HasPrefix(o, "clientaddr=") })
}

// localDirs is where mounts have fstab.OptionLocal: by these lines, or by mount(8), which notes that beside /proc.
func localDirs(lines []fstab.Mount) []string {
	b, _ := os.ReadFile(optionsFile) // none: no mount has such options
	dirs := markedLocal(string(b))
	for _, m := range lines {
		if m.Has(fstab.OptionLocal) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// markedLocal reads optionsFile: lines of NAME=VALUE, as libmount writes them.
func markedLocal(text string) (dirs []string) {
	for line := range strings.Lines(text) {
		var dir string
		var local bool
		for _, f := range strings.Fields(line) {
			name, value, _ := strings.Cut(f, "=")
			switch name {
			case "TARGET":
				dir = proc.Unescape(value)
			case "OPTS":
				local = slices.Contains(strings.Split(value, ","), fstab.OptionLocal)
			}
		}
		if local {
			dirs = append(dirs, dir)
		}
	}
	return dirs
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
