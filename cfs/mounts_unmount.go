package cfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// methodBusy announces an unmount to a node: the name of the file system → whether programs there use it.
	methodBusy = "cfs.Busy"
	// For hurryTime after an unmount, a node checks its mounts every hurriedLook instead of every lookTime.
	hurryTime, hurriedLook = 3 * time.Second, 50 * time.Millisecond
)

// Unmount handles umount2(2) by the privileged thread tid. It flushes a disk shared by CFS. If the call removes
// the last mount of a disk that this node serves, Unmount also executes it, and waits until the disk is released.
func (r *Root) Unmount(ctx context.Context, tid int, path string, flags int) (done bool, err error) {
	const impatient = unix.MNT_DETACH | unix.MNT_FORCE
	plan := r.Role.Plan()
	if flags&^(impatient|unix.UMOUNT_NOFOLLOW) != 0 ||
		!slices.ContainsFunc(plan.Mounts, func(m cfsd.Mount) bool { return m.Dir != "/" }) {
		return false, nil
	}
	target := mountNamed(tid, path, flags)
	m, known := plan.Mount(target.Source)
	if target.Kind != api.KindCFS || !known || m.Dir == "/" || flags&impatient != 0 && !r.connected(ctx, m) {
		return false, nil
	}
	if r.flushForUnmount(ctx, m); ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	if m.Node != r.Cluster.Self() || flags&impatient != 0 {
		return false, nil
	}
	mounted, err := r.mounted(ctx)
	_, guest := ctxnode.Of(tid) // its mounts are peers of the users' mounts
	if all := mountsOf(mounted, m); err != nil || len(all) != 1 || all[0].ID != target.ID && !guest {
		return false, err
	}
	if err := r.checkIdle(ctx, m); err != nil {
		return false, err
	}
	r.guards.remove(m.Name())
	defer r.hurry() // restores the guard if the unmount fails
	if err := asThread(tid, func() error { return unix.Unmount(path, flags) }); err != nil {
		return false, err
	}
	return true, r.awaitRelease(ctx, m)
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
func (r *Root) connected(ctx context.Context, m cfsd.Mount) bool {
	ctx, cancel := context.WithTimeout(ctx, hangTime)
	defer cancel()
	s, err := r.Role.Status(ctx, false)
	return err == nil && slices.ContainsFunc(s.Mounts, func(is api.CFSMount) bool {
		return is.Name == m.Name() && is.Connected
	})
}

// checkIdle fails with EBUSY if a program on another node uses a file system. If a node gives no answer, for example
// because it runs an earlier version, awaitRelease waits for it instead.
func (r *Root) checkIdle(ctx context.Context, m cfsd.Mount) error {
	ctx, cancel := context.WithTimeout(ctx, hangTime)
	defer cancel()
	var all errgroup.Group
	for _, n := range r.Role.Plan().Nodes {
		if !n.Alive || n.Node == r.Cluster.Self() {
			continue
		}
		all.Go(func() error {
			var busy wrapperspb.BoolValue
			err := r.Cluster.Transport().Call(ctx, n.Node, methodBusy, wrapperspb.String(m.Name()), &busy)
			if err == nil && busy.Value {
				r.Log.Info("a disk is in use on another node", "op", "umount", "dir", m.Dir, "peer", n.Node)
				return unix.EBUSY
			}
			return nil
		})
	}
	return all.Wait()
}

func (r *Root) serveBusy(ctx context.Context, name *wrapperspb.StringValue) (*wrapperspb.BoolValue, error) {
	m, known := r.Role.Plan().Mount(name.Value)
	if !known {
		return wrapperspb.Bool(false), nil
	}
	r.hurry()
	mounted, err := r.mounted(ctx)
	all := mountsOf(mounted, m)
	if err != nil || len(all) == 0 {
		return wrapperspb.Bool(false), err
	}
	busy := len(all) > 1 || topMount(mounted, m.Dir).ID != all[0].ID || guestsUse(m.Dir)
	err = r.View(ctx, func() error { busy = busy || inUse(m.Dir); return nil })
	return wrapperspb.Bool(busy), err
}

// awaitRelease waits until all nodes have stored their data and the server has unmounted the disk. It also returns if
// the file system is mounted again or moves to another server.
func (r *Root) awaitRelease(ctx context.Context, m cfsd.Mount) error {
	for range retry.Until(ctx, hurriedLook, lookTime/8) {
		r.hurry()
		now, planned := r.Role.Plan().Mount(m.Name())
		if !planned && r.Role.Released(ctx, m) {
			return nil
		}
		if mounted, err := r.mounted(ctx); err != nil || planned && (now.Node != m.Node || bound(mounted, m)) {
			return err
		}
	}
	return context.Cause(ctx)
}
