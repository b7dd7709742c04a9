package mounts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/synchook"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// guardSuffix ends the name of the mount point of a guard.
const guardSuffix = ".umount"

// Guards keeps the users' mount of each disk either guarded or held. It is for services, whose system calls are not
// intercepted.
//
// A guard delays umount(2) on the disk's server until all nodes have flushed. Other nodes have one too, which the cfs
// daemon answers at once, so a change of server needs no step here. A hold is a descriptor in PID 1 that makes
// umount(2) fail with EBUSY. A mount is held before it is attached, and settle replaces the hold with a guard. All
// state is in PID 1, the cfs daemon and the mount tables, so a new node daemon continues from any step.
type Guards struct {
	Daemon *cfsd.Control
	Users  *Namespace
	Log    *slog.Logger

	Load func(ctx context.Context, module string) error // Modules.LoadAny

	mu     sync.Mutex
	byName map[string]*guardedDisk
}

type guardedDisk struct {
	turn   *semaphore.Weighted // held while the disk's mount, guard or hold changes
	failed bool                // the last settle has failed; protected by turn
}

func (gs *Guards) disk(name string) *guardedDisk {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if gs.byName == nil {
		gs.byName = map[string]*guardedDisk{}
	}
	if gs.byName[name] == nil {
		gs.byName[name] = &guardedDisk{turn: semaphore.NewWeighted(1)}
	}
	return gs.byName[name]
}

func guardDir(name string) string { return filepath.Join(cfsd.Dir, name+guardSuffix) }

// guardsApply is false without services, and in a container, where a waiting guard would block sync(2) on the host.
// It is also false during a shutdown, when the cfs daemon flushes and then ends.
func guardsApply() bool {
	services, _ := Rooted()
	return services && keeper.OnMachine() && !supervise.ShuttingDown()
}

// Run calls Update periodically until ctx ends. It does not need the cluster.
func (gs *Guards) Run(ctx context.Context) {
	for range retry.Until(ctx, pollInterval, pollInterval) {
		gs.Update(ctx)
	}
}

// Update begins to settle each disk that is not being changed.
func (gs *Guards) Update(ctx context.Context) {
	if !keeper.OnMachine() {
		return
	}
	var names []string
	dirs, _ := filepath.Glob(guardDir("*")) // the pattern is valid
	for _, dir := range dirs {
		names = append(names, strings.TrimSuffix(filepath.Base(dir), guardSuffix))
	}
	for _, m := range gs.Daemon.Plan().Mounts {
		if m.Dir != "/" && !slices.Contains(names, m.Name()) {
			names = append(names, m.Name())
		}
	}
	for _, name := range names {
		if d := gs.disk(name); d.turn.TryAcquire(1) {
			go func() { // never awaited, as in Enforcer.try: a lookup may block on an absent server
				defer d.turn.Release(1)
				gs.settleAndLog(ctx, name)
			}()
		} else if supervise.ShuttingDown() {
			_ = gs.Daemon.DropHold(name) // the cfs daemon drops it too when it ends
		}
	}
}

// withTurn calls f while nothing else changes the disk's mount, guard or hold.
func (gs *Guards) withTurn(ctx context.Context, m cfsd.Mount, f func() error) error {
	d := gs.disk(m.Name())
	if err := d.turn.Acquire(ctx, 1); err != nil {
		return err
	}
	defer d.turn.Release(1)
	return f()
}

// change calls f, which may mount, hold or unmount the disk, and then settles the disk.
func (gs *Guards) change(ctx context.Context, m cfsd.Mount, f func() error) error {
	if m.Dir == "/" {
		return f()
	}
	return gs.withTurn(ctx, m, func() error {
		err := f()
		if !keeper.OnMachine() {
			return err
		}
		// A new thread is in the daemon's mount namespace.
		return sys.OnThread(func() error { gs.settleAndLog(ctx, m.Name()); return err })
	})
}

// withoutHold is change for an f that calls umount(2). The guard stays in place. If no guard can be mounted, the
// disk's server keeps the hold, and f gets EBUSY.
func (gs *Guards) withoutHold(ctx context.Context, m cfsd.Mount, f func() error) error {
	return gs.change(ctx, m, func() error {
		if m.Dir == "/" || !keeper.OnMachine() {
			return f()
		}
		if gs.settleAndLog(ctx, m.Name()); ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if m.Disk == "" {
			if err := gs.Daemon.DropHold(m.Name()); err != nil {
				return err
			}
		}
		return f()
	})
}

// hold keeps the mount that is open as tree busy until it has a guard. Call it within change.
func (gs *Guards) hold(m cfsd.Mount, tree int) error {
	_, rooted := Rooted()
	if booting := !rooted && keeper.OnMachine(); m.Dir == "/" || !booting && !guardsApply() {
		return nil
	}
	return gs.Daemon.Hold(m.Name(), tree)
}

func (gs *Guards) settleAndLog(ctx context.Context, name string) {
	d, err := gs.disk(name), gs.settle(ctx, name)
	if err != nil && !d.failed && ctx.Err() == nil {
		gs.Log.Warn("umount(2) may fail with EBUSY until this disk has its guard",
			"op", "umount", "mount", name, "err", err)
	}
	d.failed = err != nil
}

// settle gives a disk the guard that its mounts require, and then drops its hold. The caller has the disk's turn.
func (gs *Guards) settle(ctx context.Context, name string) error {
	if _, rooted := Rooted(); !rooted && !supervise.ShuttingDown() { // the mounts have yet to move to their places
		return nil
	}
	m, planned := gs.Daemon.Plan().Mount(name)
	if !guardsApply() || !planned && unix.Access(cfsd.Mount{Source: name}.DiskPath(), unix.F_OK) != nil {
		return errors.Join(gs.Daemon.DropHold(name), gs.remove(ctx, name))
	}
	mounted, err := gs.sharedMounts(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(mounted, func(o proc.Mount) bool { return o.Dir == m.Dir && o.Source == name })
	if i < 0 || !propagates(mounted, mounted[i]) { // a guard may still be flushing, so it stays
		return gs.Daemon.DropHold(name)
	}
	covered := Top(mounted, m.Dir).ID != mounted[i].ID
	state, err := gs.state(ctx, name)
	switch {
	case errno.Is(err, errno.NotFound): // the cfs daemon of an earlier version has no guards
	case err != nil:
		return err
	case state == guardRaised && covered: // the CFS mount stays held until the direct mount is gone
		return nil
	case state != guardArmed:
		if !covered {
			err = gs.holdByPath(ctx, m)
		}
		if err = errors.Join(err, gs.arm(ctx, m)); err != nil {
			return err
		}
	}
	return gs.Daemon.DropHold(name)
}

// guardDirect guards the direct mount of a disk that is about to be shared. Once the cfs daemon has a mount of its
// own, the kernel no longer flushes the disk for umount(2). Call it within change.
func (gs *Guards) guardDirect(ctx context.Context, m cfsd.Mount) error {
	if !guardsApply() {
		return nil
	}
	mounted, err := gs.sharedMounts(ctx)
	if err != nil || HasCFS(mounted, m) || !propagates(mounted, Top(mounted, m.Dir)) {
		return err
	}
	state, err := gs.state(ctx, m.Name())
	if err == nil && state != guardArmed {
		err = gs.arm(ctx, m)
	}
	if err != nil && !errno.Is(err, errno.NotFound) {
		return fmt.Errorf("guard the disk against umount(2): %w", err)
	}
	return nil
}

// holdDirect makes the guard of guardDirect idle for the rest of a change: it holds the direct mount, and waits for
// the flush of an earlier umount(2).
func (gs *Guards) holdDirect(ctx context.Context, m cfsd.Mount) error {
	if !guardsApply() {
		return nil
	}
	if err := gs.holdByPath(ctx, m); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	for range retry.Until(ctx, time.Millisecond, fastPollInterval) {
		state, err := gs.state(ctx, m.Name())
		if err == nil && state != guardFlushing || errno.Is(err, errno.NotFound) {
			return nil
		}
	}
	return context.Cause(ctx)
}

// sharedMounts returns the users' mounts. If the services have not yet made them shared, it does so in the same way.
func (gs *Guards) sharedMounts(ctx context.Context) ([]proc.Mount, error) {
	mounted, err := gs.Users.Mounts(ctx)
	if err != nil || Root(mounted).Shared {
		return mounted, err
	}
	if err := gs.Users.Do(ctx, func() error {
		return errors.Join(unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""),
			unix.Mount("", "/proc", "", unix.MS_REC|unix.MS_SLAVE, ""))
	}); err != nil {
		return nil, err
	}
	return gs.Users.Mounts(ctx)
}

// propagates reports whether an unmount of m reaches other namespaces. If not, a service can unmount only its copy.
func propagates(mounted []proc.Mount, m proc.Mount) bool {
	return slices.ContainsFunc(mounted, func(o proc.Mount) bool { return o.ID == m.Parent && o.Shared })
}

// holdByPath holds a mount that is already attached, for example by an earlier version.
func (gs *Guards) holdByPath(ctx context.Context, m cfsd.Mount) error {
	return gs.Users.Do(ctx, func() error {
		fd, err := unix.Open(m.Dir, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		return errors.Join(gs.hold(m, fd), unix.Close(fd))
	})
}

type guardState int

const (
	guardAbsent   guardState = iota
	guardArmed               // it reports the unmount of the lowest mount at the disk's directory
	guardRaised              // another mount has been placed beneath the one that it guards
	guardFlushing            // it is unmounted, and the caller of umount(2) waits
)

func (gs *Guards) state(ctx context.Context, name string) (guardState, error) {
	if served, err := gs.Daemon.Guarded(ctx, name); err != nil || !served {
		return guardAbsent, err
	}
	table, err := os.ReadFile("/proc/self/mountinfo")
	stack := slices.DeleteFunc(proc.Mounts(string(table)), func(o proc.Mount) bool { return o.Dir != guardDir(name) })
	switch {
	case !strings.HasPrefix(Top(stack, guardDir(name)).Kind, "fuseblk"):
		return guardFlushing, err
	case len(stack) > 2: // the slave of the mount point, and the guard
		return guardRaised, nil
	}
	return guardArmed, nil
}

// awaitFlush waits a limited time for a guard that is flushing. Closing it would let umount(2) return early.
func (gs *Guards) awaitFlush(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, supervise.HangTimeout)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, fastPollInterval) {
		if state, err := gs.state(ctx, name); err != nil || state != guardFlushing {
			return err
		}
	}
	return fmt.Errorf("an earlier umount is still flushing: %w", context.Cause(ctx))
}

// arm mounts a new guard, and returns when the cfs daemon serves it.
func (gs *Guards) arm(ctx context.Context, m cfsd.Mount) error {
	if err := gs.awaitFlush(ctx, m.Name()); err != nil {
		return err
	}
	if err := gs.remove(ctx, m.Name()); err != nil {
		return err
	}
	_ = gs.Load(ctx, "loop") // the listener reports a missing driver
	var parent int
	if err := gs.Users.Do(ctx, func() (err error) {
		parent, err = unix.OpenTree(unix.AT_FDCWD, filepath.Dir(m.Dir), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		return os.NewSyscallError("open_tree", err)
	}); err != nil {
		return err
	}
	defer func() { _ = unix.Close(parent) }()
	dir := guardDir(m.Name())
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	l, err := synchook.ListenForUnmount(parent, filepath.Base(m.Dir), dir)
	if err == nil {
		err = errors.Join(gs.Daemon.OfferGuard(m.Name(), l.File()), l.Close())
	}
	if err != nil {
		synchook.Detach(dir)
		return err
	}
	_, err = gs.Daemon.Guarded(ctx, m.Name())
	return err
}

// remove closes and unmounts the guard of a disk, if it has one.
func (gs *Guards) remove(ctx context.Context, name string) error {
	if dirs, _ := filepath.Glob(guardDir("*")); !slices.Contains(dirs, guardDir(name)) { // stat would ask the guard
		return nil
	}
	if err := gs.Daemon.Unguard(ctx, name); err != nil {
		return err
	}
	synchook.Detach(guardDir(name))
	return unix.Rmdir(guardDir(name))
}
