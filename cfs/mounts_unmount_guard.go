package cfs

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/synchook"
	"ssi/internal/keeper"
	"ssi/internal/proc"
)

// guardSuffix ends the name of the mount point of an unmountGuard.
const guardSuffix = ".umount"

// unmountGuard delays umount(2) of a disk that this node serves until all nodes have flushed. It is for services,
// whose system calls are not caught.
type unmountGuard struct {
	mountID string // of the users' mount
	stop    context.CancelFunc
	serving sync.Mutex    // held while the guard can delay an unmount
	ended   chan struct{} // closed when its mounts are gone
}

// unmountGuards holds the guards by the names of their file systems.
type unmountGuards struct {
	mu     sync.Mutex
	byName map[string]*unmountGuard
}

// remove ends a guard before this process unmounts the disk itself. If the process were killed while it waits for its
// own guard, it could never exit.
func (all *unmountGuards) remove(name string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if g := all.byName[name]; g != nil {
		g.stop()
		g.serving.Lock()
		defer g.serving.Unlock()
	}
}

// guardUnmounts starts and stops guards to match the disks that this node serves. Guards end with ctx.
func (e *enforcer) guardUnmounts(ctx context.Context) error {
	if services, _ := Rooted(); !services || !keeper.OnMachine() { // a waiting guard blocks sync(2) on the host
		return nil
	}
	mounted, err := e.mounts.read()
	if err != nil {
		return err
	}
	plan := e.Role.Plan()
	e.guards.mu.Lock()
	defer e.guards.mu.Unlock()
	for name, g := range e.guards.byName {
		select {
		case <-g.ended:
			delete(e.guards.byName, name)
		default:
			// A guard whose mount is gone may still be flushing, so it stays until the disk is released.
			m, _ := plan.Mount(name)
			if top := topMount(mounted, m.Dir); m.Node != plan.Self || top.Source == name && top.ID != g.mountID {
				g.stop()
			}
		}
	}
	for _, m := range plan.Mounts {
		top := topMount(mounted, m.Dir)
		propagates := slices.ContainsFunc(mounted, func(o proc.Mount) bool { return o.ID == top.Parent && o.Shared })
		if m.Node != plan.Self || m.Dir == "/" || top.Source != m.Name() || !propagates ||
			e.guards.byName[m.Name()] != nil {
			continue
		}
		ctx, stop := context.WithCancel(ctx)
		g := &unmountGuard{mountID: top.ID, stop: stop, ended: make(chan struct{})}
		e.guards.byName[m.Name()] = g
		go func() { // as in enforcer.try, nobody waits: looking up the mount point may need a server that is gone
			defer close(g.ended)
			defer stop()
			if err := e.runGuard(ctx, g, m); err != nil && ctx.Err() == nil {
				e.Log.Error("umount(2) in a service does not wait for this disk; run `sync` first",
					"op", "umount", "dir", m.Dir, "err", err)
				<-ctx.Done()
			}
		}()
	}
	return nil
}

// runGuard operates a guard until the disk is unmounted or ctx ends.
func (r *Root) runGuard(ctx context.Context, g *unmountGuard, m cfsd.Mount) error {
	_ = r.Load("loop") // the listener reports a missing driver
	dir := m.Path() + guardSuffix
	synchook.Detach(dir) // left by an earlier daemon
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	defer func() { synchook.Detach(dir); _ = unix.Rmdir(dir) }()
	var parent int
	if err := r.View(ctx, func() (err error) {
		parent, err = unix.OpenTree(unix.AT_FDCWD, filepath.Dir(m.Dir), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		return os.NewSyscallError("open_tree", err)
	}); err != nil {
		return err
	}
	l, err := synchook.ListenForUnmount(parent, filepath.Base(m.Dir), dir)
	if _ = unix.Close(parent); err != nil {
		return err
	}
	g.serving.Lock()
	defer g.serving.Unlock()
	defer synchook.Detach(dir) // before remove returns: it would make a concurrent unmount of the disk fail with EBUSY
	return errors.Join(l.Serve(ctx, func(ctx context.Context) { r.flushForUnmount(ctx, m) }), l.Close())
}
