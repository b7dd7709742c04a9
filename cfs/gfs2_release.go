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
)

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
