package mounts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// methodBusy announces an unmount to a node. The request is the name of the file system, and the reply says whether
// processes on that node use it.
const methodBusy = "cfs.Busy"

// noWait has the flags of umount2(2) with which the caller does not wait for a disk's release.
const noWait = unix.MNT_DETACH | unix.MNT_FORCE

// Unmounter handles intercepted umount2(2) calls for disks that are shared by CFS.
type Unmounter struct {
	Cluster *cluster.Cluster
	Daemon  *cfsd.Control
	Flusher *supervise.Flusher
	Users   *Namespace
	Guards  *Guards
	Log     *slog.Logger

	Hurry func() // Enforcer.Hurry
}

// Register adds the method that other nodes call before they unmount a disk.
func (u *Unmounter) Register() { u.Cluster.Transport().Handle(methodBusy, ics.Unary(u.serveBusy)) }

// Unmount handles umount2(2) by the privileged thread tid. It flushes a disk shared by CFS. If the call removes
// the last mount of a disk that this node serves, Unmount also executes it, and waits until the disk is released.
func (u *Unmounter) Unmount(ctx context.Context, tid int, path string, flags int) (done bool, err error) {
	plan := u.Daemon.Plan()
	if flags&^(noWait|unix.UMOUNT_NOFOLLOW) != 0 || len(plan.Mounts) == 0 {
		return false, nil
	}
	target := mountNamed(tid, path, flags)
	call := unmountCall{TID: tid, Path: []byte(path), Flags: flags}
	if canServe(target) {
		return u.unmountDirect(ctx, call, target)
	}
	m, known := plan.Mount(target.Source)
	if target.Kind != api.KindCFS || !known || m.Dir == "/" || flags&noWait != 0 && !u.connected(ctx, m) {
		return false, nil
	}
	if u.Flusher.FlushForUnmount(ctx, m); ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	if m.Node != u.Cluster.Self() || flags&noWait != 0 {
		return false, nil
	}
	mounted, err := u.Users.Mounts(ctx)
	_, guest := ctxnode.Of(tid) // its mounts are peers of the users' mounts
	if all := mountsOf(mounted, m); err != nil || len(all) != 1 || all[0].ID != target.ID && !guest {
		return false, err
	}
	if err := u.checkIdle(ctx, m); err != nil {
		return false, err
	}
	if err := u.Guards.withoutHold(ctx, m, func() error { return call.run(ctx) }); err != nil {
		return false, err
	}
	return true, u.awaitRelease(ctx, m)
}

// unmountDirect is Unmount for a disk that is not shared. An attempt to share it gives the cfs daemon a mount of its
// own, after which the kernel neither flushes nor releases the disk.
func (u *Unmounter) unmountDirect(ctx context.Context, call unmountCall, disk proc.Mount) (done bool, err error) {
	mounted, err := u.Users.Mounts(ctx)
	if err != nil {
		return false, err
	}
	path := string(call.Path)
	if mountNamed(call.TID, path, call.Flags).Kind == api.KindCFS { // it has just been shared
		return u.Unmount(ctx, call.TID, path, call.Flags)
	}
	all, _, err := catalog.ReadMounts(u.Cluster.Registry().Stale())
	_, guest := ctxnode.Of(call.TID)
	if err != nil || catalog.HasDir(all, disk.Dir) || !slices.Contains(DiskDirs(mounted), disk.Dir) ||
		slices.Contains(LocalDirs(nil), disk.Dir) || Top(mounted, disk.Dir).ID != disk.ID && !guest {
		return false, err
	}
	m := cfsd.Mount{Node: u.Cluster.Self(), Dir: disk.Dir}
	if err := u.Guards.withTurn(ctx, m, func() error {
		if _, planned := u.Daemon.Plan().Mount(m.Name()); !planned {
			cfsd.Detach(m.DiskPath()) // left by a node daemon that was killed during an attempt
		}
		return call.run(ctx)
	}); err != nil {
		return false, err
	}
	if now, planned := u.Daemon.Plan().Mount(m.Name()); !planned || now.Dev != disk.Dev {
		return true, nil
	}
	if mountNamed(call.TID, path, call.Flags).Source == m.Name() { // left beneath by a failed attempt
		return u.Unmount(ctx, call.TID, path, call.Flags)
	}
	if call.Flags&noWait != 0 {
		u.Flusher.FlushForUnmount(ctx, m)
		return true, nil
	}
	return true, u.awaitRelease(ctx, m)
}

// asThread calls f with the mounts, root and working directory of the thread tid.
func asThread(tid int, f func() error) error {
	var dirs [2]int
	for i, name := range []string{"root", "cwd"} {
		fd, err := unix.Open(fmt.Sprintf("/proc/%d/%s", tid, name), unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		dirs[i] = fd
	}
	return sys.InMounts(tid, func() error {
		if err := errors.Join(unix.Fchdir(dirs[0]), unix.Chroot("."), unix.Fchdir(dirs[1])); err != nil {
			return err
		}
		return f()
	})
}

// mountNamed returns the mount whose root a path of the thread tid names, or the zero value.
func mountNamed(tid int, path string, flags int) proc.Mount {
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_MAGICLINKS} // /proc/self differs
	if flags&unix.UMOUNT_NOFOLLOW != 0 {
		how.Flags |= unix.O_NOFOLLOW
	}
	var st unix.Statx_t
	if asThread(tid, func() error {
		fd, err := unix.Openat2(unix.AT_FDCWD, path, &how)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		return unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &st)
	}) != nil || st.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		return proc.Mount{}
	}
	table, _ := proc.File(tid, "mountinfo") // empty if the thread has ended
	for _, m := range proc.Mounts(string(table)) {
		if m.ID == strconv.FormatUint(st.Mnt_id, 10) {
			return m
		}
	}
	return proc.Mount{}
}

// connected reports whether this node reaches the server of a file system.
func (u *Unmounter) connected(ctx context.Context, m cfsd.Mount) bool {
	ctx, cancel := context.WithTimeout(ctx, supervise.HangTimeout)
	defer cancel()
	s, err := u.Daemon.Status(ctx, false)
	return err == nil && slices.ContainsFunc(s.Mounts, func(is api.CFSMount) bool {
		return is.Name == m.Name() && is.Connected
	})
}

// checkIdle fails with EBUSY if a program on another node uses a file system. If a node gives no answer, for example
// because it runs an earlier version, awaitRelease waits for it instead.
func (u *Unmounter) checkIdle(ctx context.Context, m cfsd.Mount) error {
	ctx, cancel := context.WithTimeout(ctx, supervise.HangTimeout)
	defer cancel()
	var all errgroup.Group
	for _, n := range u.Daemon.Plan().Nodes {
		if !n.Alive || n.Node == u.Cluster.Self() {
			continue
		}
		all.Go(func() error {
			var busy wrapperspb.BoolValue
			err := u.Cluster.Transport().Call(ctx, n.Node, methodBusy, wrapperspb.String(m.Name()), &busy)
			if err == nil && busy.Value {
				u.Log.Info("a disk is in use on another node", "op", "umount", "dir", m.Dir, "peer", n.Node)
				return unix.EBUSY
			}
			return nil
		})
	}
	return all.Wait()
}

func (u *Unmounter) serveBusy(ctx context.Context, name *wrapperspb.StringValue) (*wrapperspb.BoolValue, error) {
	m, known := u.Daemon.Plan().Mount(name.Value)
	if !known {
		return wrapperspb.Bool(false), nil
	}
	u.Hurry()
	mounted, err := u.Users.Mounts(ctx)
	all := mountsOf(mounted, m)
	if err != nil || len(all) == 0 {
		return wrapperspb.Bool(false), err
	}
	busy := len(all) > 1 || Top(mounted, m.Dir).ID != all[0].ID || guestsUse(m.Dir)
	err = u.Guards.withoutHold(ctx, m, func() error {
		return u.Users.Do(ctx, func() error { busy = busy || inUse(m.Dir); return nil })
	})
	return wrapperspb.Bool(busy), err
}

// awaitRelease waits until all nodes have stored their data and the server has unmounted the disk. It also returns if
// the file system is mounted again or moves to another server.
func (u *Unmounter) awaitRelease(ctx context.Context, m cfsd.Mount) error {
	for range retry.Until(ctx, fastPollInterval, pollInterval/8) {
		u.Hurry()
		now, planned := u.Daemon.Plan().Mount(m.Name())
		if !planned && u.Daemon.Released(ctx, m) {
			return nil
		}
		mounted, err := u.Users.Mounts(ctx)
		if err != nil || planned && (now.Node != m.Node || mountedAnywhere(mounted, m)) {
			return err
		}
	}
	return context.Cause(ctx)
}
