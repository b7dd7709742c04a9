package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

// userStack is what OCFS2 calls the kernel's lock manager, whoever controls that.
const userStack = "pcmk"

// ForeignLocks reports whether the operator has another program to control the kernel's lock manager.
func (r *Root) ForeignLocks(ctx context.Context) bool { return r.has(ctx, "/usr/sbin/dlm_controld") }

// OfferLocks loads the kernel's lock manager if the root has programs for it, which do not do that themselves. It
// leaves alone who has chosen sanlock or O2CB: lvmlockd and the tools of OCFS2 go by what they find running.
func (r *Root) OfferLocks(ctx context.Context) error {
	for range retry.Until(ctx, firstPause, 2*firstPause) {
		if _, rooted := Rooted(); rooted || !r.Memory {
			break
		}
	}
	switch {
	case ctx.Err() != nil,
		!r.has(ctx, "/usr/lib/x86_64-linux-gnu/libdlm.so.3", "/usr/lib/aarch64-linux-gnu/libdlm.so.3"),
		r.ForeignLocks(ctx), r.has(ctx, "/usr/sbin/sanlock", "/etc/ocfs2/cluster.conf"):
		return nil //nolint:nilerr // a node that ends has no use for it
	case r.has(ctx, "/sbin/mount.ocfs2"):
		return r.loadOCFS2(ctx)
	}
	return r.LoadAny(ctx, "dlm")
}

// loadOCFS2 selects the stack, as mount.ocfs2 does, but neither mount(2) nor fsck.ocfs2. The tools read the version of
// the node manager with any stack.
func (r *Root) loadOCFS2(ctx context.Context) error {
	if err := errors.Join(r.LoadAny(ctx, "ocfs2_nodemanager"), r.LoadAny(ctx, "ocfs2_stack_user")); err != nil {
		return err
	}
	return os.WriteFile("/sys/fs/ocfs2/cluster_stack", []byte(userStack), 0)
}

// prepareLocks gets the lock manager ready for a mount of another node, if that needs it. The mount tells of faults.
func (r *Root) prepareLocks(ctx context.Context, m api.MountInfo) {
	if r.Locks != nil && (m.Kind == "gfs2" && r.LoadAny(ctx, "gfs2") == nil ||
		slices.Contains(m.Options, "cluster_stack="+userStack) && r.loadOCFS2(ctx) == nil) && !r.ForeignLocks(ctx) {
		ctx, cancel := context.WithTimeout(ctx, openTime)
		defer cancel()
		_ = r.Locks(ctx)
	}
}

// ReleaseDisks lets go of every GFS2 and OCFS2, and of what is on these volumes (MAJOR:MINOR), on a machine that ends
// and whose users have ended: the kernel needs this daemon to give up their locks. It may do that after the return.
func (r *Root) ReleaseDisks(ctx context.Context, volumes []string) error {
	r.release() // others keep their mounts
	table, err := r.openMounts(ctx)
	if err != nil {
		return err
	}
	users, err := table.read()
	if err = errors.Join(err, table.Close()); err != nil {
		return err
	}
	endDwellers()
	err = r.View(ctx, func() error { return detachLocked(users, volumes) })
	own, unread := os.ReadFile("/proc/self/mountinfo")
	return errors.Join(err, unread, detachLocked(proc.Mounts(string(own)), volumes))
}

// endDwellers kills the roles that have their root on a GFS2.
func endDwellers() {
	pids, _ := proc.Numbers("/proc") // who is missed keeps the disk, and that is told
	for _, pid := range pids {
		roots, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/root", pid))
		if pid != 1 && pid != os.Getpid() && slices.ContainsFunc(roots, onGFS2) {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
}

func onGFS2(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && st.Type == gfs2Magic
}

// isLocked reports whether a mount relies on the kernel's lock manager.
func isLocked(m proc.Mount, volumes []string) bool {
	if m.Kind == "btrfs" { // which makes up a number
		m.Dev, _ = deviceNumber(m.Source) // else it stays, and that is told
	}
	return m.Kind == "gfs2" || m.Kind == "ocfs2" || slices.Contains(volumes, m.Dev)
}

// detachLocked writes them, too, in case that somebody keeps one.
func detachLocked(mounted []proc.Mount, volumes []string) (failed error) {
	ended := rootMount(mounted).Kind == api.KindCFS
	mounted = slices.DeleteFunc(mounted, func(m proc.Mount) bool { return !isLocked(m, volumes) })
	if ended && len(mounted) > 0 { // no path leads to them any more
		unix.Sync()
		return os.NewSyscallError("unmount the root", unix.Unmount("/", unix.MNT_DETACH))
	}
	slices.SortStableFunc(mounted, func(a, b proc.Mount) int { return len(b.Dir) - len(a.Dir) })
	for _, m := range mounted {
		f, err := os.Open(m.Dir)
		if err == nil {
			err = errors.Join(unix.Syncfs(int(f.Fd())), f.Close(), unix.Unmount(m.Dir, unix.MNT_DETACH))
		}
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("unmount %s: %w", m.Dir, err))
		}
	}
	return failed
}
