package mounts

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/supervise"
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

// Guards manages one unmountGuard for each disk that this node serves.
type Guards struct {
	Daemon  *cfsd.Control
	Flusher *supervise.Flusher
	Users   *Namespace
	Log     *slog.Logger

	Load func(module string) error // loads a kernel module from the machine's own root

	mu     sync.Mutex
	byName map[string]*unmountGuard
}

// remove ends a guard before this process unmounts the disk itself. If the process were killed while it waits for its
// own guard, it could never exit.
func (gs *Guards) remove(name string) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if g := gs.byName[name]; g != nil {
		g.stop()
		g.serving.Lock()
		defer g.serving.Unlock()
	}
}

// update starts and stops guards to match the disks that this node serves. Guards end with ctx.
func (gs *Guards) update(ctx context.Context, table Table) error {
	if services, _ := Rooted(); !services || !keeper.OnMachine() { // a waiting guard blocks sync(2) on the host
		return nil
	}
	mounted, err := table.Mounts()
	if err != nil {
		return err
	}
	plan := gs.Daemon.Plan()
	gs.mu.Lock()
	defer gs.mu.Unlock()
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
		ctx, stop := context.WithCancel(ctx)
		g := &unmountGuard{mountID: top.ID, stop: stop, ended: make(chan struct{})}
		gs.byName[m.Name()] = g
		go func() { // never awaited, as in Enforcer.try: the lookup may block on an absent server
			defer close(g.ended)
			defer stop()
			if err := gs.run(ctx, g, m); err != nil && ctx.Err() == nil {
				gs.Log.Error("umount(2) in a service does not wait for this disk; run `sync` first",
					"op", "umount", "dir", m.Dir, "err", err)
				<-ctx.Done()
			}
		}()
	}
	return nil
}

// run operates a guard until the disk is unmounted or ctx ends.
func (gs *Guards) run(ctx context.Context, g *unmountGuard, m cfsd.Mount) error {
	_ = gs.Load("loop") // the listener reports a missing driver
	dir := m.Path() + guardSuffix
	synchook.Detach(dir) // left by an earlier daemon
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	defer func() { synchook.Detach(dir); _ = unix.Rmdir(dir) }()
	var parent int
	if err := gs.Users.Do(ctx, func() (err error) {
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
	return errors.Join(l.Serve(ctx, func(ctx context.Context) { gs.Flusher.FlushForUnmount(ctx, m) }), l.Close())
}
