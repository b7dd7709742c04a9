package mounts

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/synchook"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

// guardSuffix ends the name of the mount point of an unmountGuard.
const guardSuffix = ".umount"

// unmountGuard delays umount(2) of a disk that this node serves until all nodes have flushed. It is for services,
// whose system calls are not caught. The node daemon mounts it, and the cfs daemon serves it.
type unmountGuard struct {
	mountID string // of the users' mount
	stop    context.CancelFunc
	settled chan struct{} // closed after the first attempt to mount it
	ended   chan struct{} // closed when its mounts are gone
}

// Guards manages one unmountGuard for each disk that this node serves.
type Guards struct {
	Daemon *cfsd.Control
	Users  *Namespace
	Log    *slog.Logger

	Load func(module string) error // loads a kernel module from the machine's own root

	arming   sync.RWMutex // held to read while a new mount is kept busy; see arm
	mounting sync.Mutex   // held while a guard is mounted or unmounted

	mu     sync.Mutex
	byName map[string]*unmountGuard
}

// stop begins to remove the guard of a disk.
func (gs *Guards) stop(name string) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if g := gs.byName[name]; g != nil {
		g.stop()
	}
}

// remove ends a guard before this process unmounts the disk itself. If the process were killed while it waits for the
// guard, it could never exit, because the guard waits for the next node daemon.
func (gs *Guards) remove(ctx context.Context, name string) error {
	gs.arming.Lock()
	gs.stop(name)
	gs.arming.Unlock()
	return gs.detach(ctx, name)
}

// detach closes and unmounts a guard, which may be that of an earlier daemon.
func (gs *Guards) detach(ctx context.Context, name string) error {
	gs.mounting.Lock()
	defer gs.mounting.Unlock()
	if err := gs.Daemon.Unguard(ctx, name); err != nil {
		return err
	}
	synchook.Detach(guardDir(name))
	_ = unix.Rmdir(guardDir(name)) // there may be none
	return nil
}

func guardDir(name string) string { return filepath.Join(cfsd.Dir, name+guardSuffix) }

// guardsApply is false without services, and in a container, where a waiting guard would block sync(2) on the host.
func guardsApply() bool {
	services, _ := Rooted()
	return services && keeper.OnMachine()
}

// arm returns when a disk that has just been shared has its guard. A guard cannot be mounted earlier, because the
// removal of the direct mount would propagate to it. So the caller keeps the new mount busy, and holds gs.arming.
func (gs *Guards) arm(ctx context.Context, name string) error {
	if !guardsApply() {
		return nil
	}
	table, err := gs.Users.OpenTable(ctx)
	if err != nil {
		return err
	}
	err = errors.Join(gs.update(ctx, table), table.Close())
	gs.mu.Lock()
	g := gs.byName[name]
	gs.mu.Unlock()
	if err != nil || g == nil {
		return err
	}
	select {
	case <-g.settled:
	case <-g.ended:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// update starts and stops guards to match the disks that this node serves. When ctx ends, they are left to the
// next daemon.
func (gs *Guards) update(ctx context.Context, table Table) error {
	if !guardsApply() {
		return nil
	}
	gs.mu.Lock() // first, so that concurrent calls do not act on outdated mounts
	defer gs.mu.Unlock()
	mounted, err := table.Mounts()
	if err != nil {
		return err
	}
	plan := gs.Daemon.Plan()
	if gs.byName == nil {
		gs.byName = map[string]*unmountGuard{}
	}
	for name, g := range gs.byName {
		select {
		case <-g.ended:
			delete(gs.byName, name)
		default:
			// A guard whose mount is gone may still be flushing, so it stays until the disk is released.
			m, _ := plan.Mount(name)
			if top := Top(mounted, m.Dir); m.Node != plan.Self || top.Source == name && top.ID != g.mountID {
				g.stop()
			}
		}
	}
	for _, m := range plan.Mounts {
		top := Top(mounted, m.Dir)
		propagates := slices.ContainsFunc(mounted, func(o proc.Mount) bool { return o.ID == top.Parent && o.Shared })
		if m.Node != plan.Self || m.Dir == "/" || top.Source != m.Name() || !propagates ||
			gs.byName[m.Name()] != nil {
			continue
		}
		gs.start(ctx, m.Name(), top.ID, func(ctx context.Context, settle func()) { gs.run(ctx, m, settle) })
	}
	dirs, err := filepath.Glob(guardDir("*"))
	for _, dir := range dirs { // an earlier daemon may have left the guard of a disk that is gone
		name := strings.TrimSuffix(filepath.Base(dir), guardSuffix)
		if m, _ := plan.Mount(name); m.Node != plan.Self && gs.byName[name] == nil {
			gs.start(ctx, name, "", func(context.Context, func()) {})
		}
	}
	return err
}

// start calls run in a goroutine and then removes the guard, unless ctx has ended. The caller holds gs.mu.
func (gs *Guards) start(ctx context.Context, name, mountID string, run func(_ context.Context, settle func())) {
	wanted, stop := context.WithCancel(ctx)
	g := &unmountGuard{mountID: mountID, stop: stop, settled: make(chan struct{}), ended: make(chan struct{})}
	gs.byName[name] = g
	go func() { // never awaited, as in Enforcer.try: the lookup may block on an absent server
		defer close(g.ended)
		defer stop()
		if run(wanted, sync.OnceFunc(func() { close(g.settled) })); ctx.Err() == nil {
			_ = gs.detach(ctx, name) // it fails only if this daemon is exiting
		}
	}()
}

// run mounts a guard, unless an earlier daemon has done so, and waits until the guard is gone or ctx ends.
func (gs *Guards) run(ctx context.Context, m cfsd.Mount, settle func()) {
	existed := false
	for range retry.Until(ctx, time.Millisecond, pollInterval) {
		switch guarded, err := gs.Daemon.Guarded(ctx, m.Name()); {
		case err != nil: // the cfs daemon is restarting
			continue
		case guarded:
		case existed:
			return
		default:
			if err := gs.mount(ctx, m); err != nil && ctx.Err() == nil {
				gs.Log.Error("umount(2) in a service does not wait for this disk; run `sync` first",
					"op", "umount", "dir", m.Dir, "err", err)
				settle()
				<-ctx.Done()
			}
		}
		existed = true
		settle()
	}
}

// mount mounts a guard and offers it to the cfs daemon.
func (gs *Guards) mount(ctx context.Context, m cfsd.Mount) error {
	_ = gs.Load("loop") // the listener reports a missing driver
	var parent int
	if err := gs.Users.Do(ctx, func() (err error) {
		parent, err = unix.OpenTree(unix.AT_FDCWD, filepath.Dir(m.Dir), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		return os.NewSyscallError("open_tree", err)
	}); err != nil {
		return err
	}
	defer func() { _ = unix.Close(parent) }()
	gs.mounting.Lock()
	defer gs.mounting.Unlock()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	dir := guardDir(m.Name())
	synchook.Detach(dir) // an earlier guard, whose connection is closed
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	l, err := synchook.ListenForUnmount(parent, filepath.Base(m.Dir), dir)
	if err == nil {
		err = errors.Join(gs.Daemon.OfferGuard(m.Name(), l.File()), l.Close())
	}
	if err != nil {
		synchook.Detach(dir)
	}
	return err
}
