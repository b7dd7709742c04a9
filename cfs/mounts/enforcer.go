package mounts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cfs/internal/supervise"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/fstab"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

const (
	// pollInterval is how often the Enforcer compares the mounts.
	pollInterval = 2 * time.Second
	// For fastPollDuration after an unmount, it compares them every fastPollInterval instead.
	fastPollDuration, fastPollInterval = 3 * time.Second, 50 * time.Millisecond
	// retryDelay is the delay after a failed mount or unmount.
	retryDelay = 30 * time.Second
	// attemptWait is how long one mount or unmount may delay the others.
	attemptWait = time.Second
)

// EnforcerConfig holds the dependencies of an Enforcer.
type EnforcerConfig struct {
	Cluster    *cluster.Cluster
	Catalog    *catalog.Store
	Daemon     *cfsd.Control
	Supervisor *supervise.Supervisor
	Network    *kernelnet.Network
	Users      *Namespace
	Fstab      *Fstab
	Mounter    *Mounter
	Guards     *Guards
	NFS        *NFSDisks
	Log        *slog.Logger

	Tables []config.Storage // [[storage]] in this node's ssi.toml
	Memory bool             // the machine's own root is in memory

	// PrepareLocks starts the kernel's lock manager if a mount needs it.
	PrepareLocks func(context.Context, api.MountInfo)
}

// Enforcer keeps the mounts of this node and the list of clusterwide mounts in agreement.
type Enforcer struct {
	EnforcerConfig
	hurried  chan struct{}          // capacity 1; see Hurry
	requests chan chan<- passResult // each starts a pass, and receives its result
	ended    chan struct{}          // closed when Run returns
	tracker  tracker

	// Only Run uses these fields. The maps are keyed by directory.
	table        Table
	pass         passResult      // of the current pass
	lines        []fstab.Mount   // this node's fstab lines
	pending      []fstab.Mount   // lines not yet mounted since boot
	inSync       map[string]bool // clusterwide mounts that this node has had
	missing      map[string]bool // those of inSync that were gone in the last pass
	missingDisks []api.MountInfo // this node's published CFS disks that were gone in the last pass
	failed       map[string]failure
	attempts     map[string]attempt

	mu     sync.Mutex
	status api.PartInfo
}

// NewEnforcer returns an Enforcer that is ready to Run.
func NewEnforcer(c EnforcerConfig) *Enforcer {
	return &Enforcer{EnforcerConfig: c, hurried: make(chan struct{}, 1), inSync: map[string]bool{},
		missing: map[string]bool{}, failed: map[string]failure{}, attempts: map[string]attempt{},
		requests: make(chan chan<- passResult), ended: make(chan struct{})}
}

// Run repeats the mounts of other nodes and publishes this node's mounts until ctx ends. Call it once, after user
// processes have entered the shared root, so that all nodes have the same directories.
func (e *Enforcer) Run(ctx context.Context) {
	defer func() {
		_ = e.table.Close()
		close(e.ended)
		if err := e.NFS.stop(); err != nil {
			e.Log.Warn("cannot stop the NFS server for this node's disks", "op", "mounts", "err", err)
		}
	}()
	if e.loadFstab(ctx); ctx.Err() != nil {
		return
	}
	if err := e.Users.Do(ctx, makeLocksFile); err != nil && ctx.Err() == nil {
		e.Log.Warn("cannot create the lock file; `ssi lock` may not work", "op", "locks", "err", err)
	}
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	var slowDown <-chan time.Time
	var requester chan<- passResult
	for {
		var err error
		if e.table.File == nil {
			e.table, err = e.Users.OpenTable(ctx)
		}
		if err == nil {
			err = e.reconcile(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		e.setStatus(err, e.failed)
		if requester != nil {
			e.pass.failed = maps.Clone(e.failed)
			requester <- e.pass
			requester = nil
		}
		select {
		case requester = <-e.requests:
		case <-ctx.Done():
			return
		case <-e.hurried:
			tick.Reset(fastPollInterval)
			slowDown = time.After(fastPollDuration)
		case <-slowDown:
			tick.Reset(pollInterval)
		case <-tick.C:
		}
	}
}

// failure records why and when a mount or unmount failed.
type failure struct {
	err error
	at  time.Time
}

// reconcile makes one pass: it compares the local and clusterwide mounts and acts on the differences.
func (e *Enforcer) reconcile(ctx context.Context) error {
	e.pass.busy, e.pass.conflicts = slices.Collect(maps.Keys(e.attempts)), map[string]error{}
	for dir := range e.attempts {
		e.collect(dir, time.Millisecond)
	}
	mounted, err := e.table.Mounts()
	if err != nil {
		return err
	}
	planned := e.Daemon.Plan().Mounts
	view := e.Cluster.Registry().Stale()
	root, err := catalog.ReadRoot(view)
	if err != nil {
		return err
	}
	all, revision, err := catalog.ReadMounts(view)
	if err != nil {
		return err
	}
	e.pass.mounted, e.pass.all, e.pass.revision = mounted, all, revision
	if err := CheckRootUnchanged(mounted, root); err != nil {
		return err
	}
	_, markErr := os.Stat(keeper.EndMark)
	leaving := e.Cluster.Leaving() || markErr == nil
	undecided := e.tracker.undecided(mounted) // before LocalDirs, which has the marks of finished commands
	disks := diskPass{Enforcer: e, mounted: mounted, planned: planned, all: all, local: LocalDirs(e.lines)}
	disks.postpone(undecided)
	var served []api.MountInfo
	if Root(mounted).Kind != api.KindCFS {
		served, disks.err = e.NFS.serve(ctx, mounted, root, e.lines)
	} else if !leaving {
		disks.reconcileLocal(ctx)
		disks.reconcileRemote(ctx)
	}
	here := append(candidates(mounted, root, e.Cluster.Self(), disks.local), served...)
	for _, m := range all {
		if e.NFS.owns(m) { // withdraw entries from an earlier boot instead of mounting them
			e.inSync[m.Dir] = true
		}
	}
	plain := slices.DeleteFunc(slices.Clone(all), func(m api.MountInfo) bool { return m.Kind == api.KindCFS })
	p := compare(here, plain, e.inSync)
	p.withdraw = slices.DeleteFunc(p.withdraw, func(m api.MountInfo) bool { return gated(mounted, m.Dir) })
	e.remember(here, plain, &p, leaving)
	maps.DeleteFunc(e.failed, func(dir string, _ failure) bool {
		return !catalog.HasDir(p.mount, dir) && !catalog.HasDir(p.unmount, dir) &&
			!slices.ContainsFunc(e.pending, LineAt(dir)) && !slices.Contains(disks.changing, dir)
	})
	for _, m := range p.unmount {
		e.try(m, false, func() error {
			return e.Users.Do(ctx, func() error { return unix.Unmount(m.Dir, unix.UMOUNT_NOFOLLOW) })
		})
	}
	for _, m := range p.mount {
		e.try(m, true, func() error { return e.mount(ctx, m) })
	}
	return errors.Join(disks.err, e.mountPending(ctx, mounted), e.publish(ctx, p, &disks, revision))
}

// publish writes the additions and removals of one pass to the registry.
func (e *Enforcer) publish(ctx context.Context, p changes, disks *diskPass, revision uint64) error {
	share, withdraw := slices.Concat(p.share, disks.share), slices.Concat(p.withdraw, disks.withdraw)
	if len(share)+len(withdraw) == 0 {
		return nil
	}
	for _, m := range share {
		e.pass.busy = append(e.pass.busy, m.Dir)
	}
	now := slices.DeleteFunc(slices.Clone(disks.all), func(m api.MountInfo) bool {
		return catalog.HasDir(withdraw, m.Dir)
	})
	if err := e.Catalog.WriteMounts(ctx, append(now, share...), revision); err != nil {
		return err
	}
	for _, m := range p.share {
		e.inSync[m.Dir] = true
	}
	for _, m := range p.withdraw {
		delete(e.inSync, m.Dir)
	}
	return nil
}

// remember records which clusterwide mounts this node has, and postpones withdrawing a mount until it has been missing
// for two passes. A machine that shuts down unmounts everything, which must not affect other nodes.
func (e *Enforcer) remember(here, all []api.MountInfo, p *changes, leaving bool) {
	for _, m := range here {
		if catalog.HasDir(all, m.Dir) {
			e.inSync[m.Dir] = true
		}
	}
	missing := map[string]bool{}
	for _, m := range p.withdraw {
		missing[m.Dir] = true
	}
	p.withdraw = slices.DeleteFunc(p.withdraw, func(m api.MountInfo) bool { return !e.missing[m.Dir] || leaving })
	e.missing = missing
}

// attempt is a mount or unmount in progress.
type attempt struct {
	inSync bool // the value for Enforcer.inSync on success
	done   chan error
}

// try runs change in the background, unless an attempt at m.Dir is in progress or has failed recently. It waits
// up to attemptWait for the result. On success, e.inSync[m.Dir] is set to inSync.
func (e *Enforcer) try(m api.MountInfo, inSync bool, change func() error) {
	if _, begun := e.attempts[m.Dir]; !begun {
		delay := retryDelay
		if errors.Is(e.failed[m.Dir].err, errStaysLocal) { // often only until the script that mounted the disk ends
			delay = pollInterval / 2
		}
		if time.Since(e.failed[m.Dir].at) < delay {
			return
		}
		done := make(chan error, 1)
		e.attempts[m.Dir] = attempt{inSync, done}
		e.pass.busy = append(e.pass.busy, m.Dir)
		// Nothing waits for this goroutine, because a mount can block forever on an absent server.
		go func() { done <- change() }()
	}
	if !e.collect(m.Dir, attemptWait) {
		e.failed[m.Dir] = failure{err: fmt.Errorf("%s has not answered yet", m.Source)}
	}
}

// collect waits a limited time for the attempt at dir, records its result, and reports whether it has finished.
func (e *Enforcer) collect(dir string, within time.Duration) bool {
	a := e.attempts[dir]
	select {
	case err := <-a.done:
		delete(e.attempts, dir)
		if err != nil {
			e.failed[dir] = failure{err, time.Now()}
			return true
		}
		delete(e.failed, dir)
		e.inSync[dir] = a.inSync
		e.pending = slices.DeleteFunc(e.pending, LineAt(dir))
		return true
	case <-time.After(within):
		return false
	}
}

// mount repeats a mount that another node has published.
func (e *Enforcer) mount(ctx context.Context, m api.MountInfo) error {
	e.PrepareLocks(ctx, m)
	// Prefer the fstab line, which may contain a password. loadFstab reports errors.
	lines, _ := e.Fstab.Lines(ctx)
	if i := slices.IndexFunc(lines, LineAt(m.Dir)); i >= 0 && lines[i].Spec == m.Source {
		return e.Fstab.mount(ctx, lines[i])
	}
	options := m.Options
	if strings.HasPrefix(m.Kind, "nfs") {
		own, err := e.Network.OwnAddr(false)
		if err != nil {
			return err
		}
		options = append(slices.Clone(options), "clientaddr="+own.String())
	}
	flags, data := proc.MountFlags(options)
	return e.Users.Do(ctx, func() error {
		if err := os.MkdirAll(m.Dir, 0o755); err != nil {
			return err
		}
		return unix.Mount(m.Source, m.Dir, m.Kind, flags, data)
	})
}

// setStatus records the errors of one pass.
func (e *Enforcer) setStatus(err error, failed map[string]failure) {
	for _, dir := range slices.Sorted(maps.Keys(failed)) {
		err = errors.Join(err, fmt.Errorf("%s: %w", dir, failed[dir].err))
	}
	var s api.PartInfo
	if err != nil {
		s.Wrong = "mounts differ from other nodes: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		s.Todo = fmt.Sprintf("ssi retries within %v; `ssi mounts` lists the clusterwide mounts", retryDelay)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.status = s
}

// Status reports the mounts that differ from those of other nodes.
func (e *Enforcer) Status() api.PartInfo {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.status
}

// Hurry makes Run compare the mounts more often for fastPollDuration.
func (e *Enforcer) Hurry() {
	select {
	case e.hurried <- struct{}{}:
	default:
	}
}

// loadFstab determines the fstab lines that this node must mount at startup. It waits until the file can be read,
// because its lines also say which mounts stay local.
func (e *Enforcer) loadFstab(ctx context.Context) {
	var lines []fstab.Mount
	var err error
	for range retry.Until(ctx, fastPollInterval, pollInterval) {
		if lines, err = e.Fstab.Lines(ctx); !errors.Is(err, errNoFstab) {
			break
		}
		e.setStatus(err, nil)
	}
	if err != nil {
		e.Log.Warn("cannot read all lines of /etc/fstab", "op", "mounts", "err", err)
	}
	e.lines = lines
	if _, err := os.Stat(fstabMark); err == nil { // after a daemon restart, only tables can be new
		lines = withExternal(nil, catalog.Tables(e.Tables))
	}
	for _, m := range lines {
		if m.Type == "swap" && !m.Has("noauto") && e.Memory { // other machines enable swap at boot
			m.Dir = m.Spec // identifies the line in error messages
		} else if !m.Wanted() {
			continue
		}
		e.pending = append(e.pending, m)
	}
}

// mountPending tries to mount the pending fstab lines, each after the lines that it depends on.
func (e *Enforcer) mountPending(ctx context.Context, mounted []proc.Mount) error {
	e.pending = slices.DeleteFunc(e.pending, func(m fstab.Mount) bool {
		return slices.ContainsFunc(mounted, func(o proc.Mount) bool { return o.Dir == m.Dir })
	})
	for _, m := range slices.Clone(e.pending) {
		if slices.ContainsFunc(e.pending, m.Needs) {
			continue
		}
		e.try(api.MountInfo{Dir: m.Dir, Source: m.Spec}, false, func() error {
			if moved, err := e.Fstab.hasMoved(ctx, m.Dir); moved || err != nil {
				return err
			}
			return e.Fstab.mount(ctx, m)
		})
	}
	if len(e.pending) > 0 {
		return nil
	}
	if _, err := os.Stat(fstabMark); err == nil {
		return nil
	}
	return os.WriteFile(fstabMark, nil, 0o644)
}

// makeLocksFile creates the file behind `ssi lock`. The caller must be in the users' mount namespace.
func makeLocksFile() error {
	f, err := os.OpenFile(api.LocksFile, os.O_RDONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Chmod(0o666), f.Close())
}
