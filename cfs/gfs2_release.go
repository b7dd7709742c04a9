package cfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// ReleaseDisks lets go of every GFS2, on a machine that ends and whose users have ended: the kernel needs this daemon
// to unmount one. It may do that after the return.
func (r *Root) ReleaseDisks(ctx context.Context) error {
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
	err = r.View(ctx, func() error { return detachGFS2(users) })
	own, unread := os.ReadFile("/proc/self/mountinfo")
	return errors.Join(err, unread, detachGFS2(proc.Mounts(string(own))))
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

// detachGFS2 writes them first, in case that somebody keeps one.
func detachGFS2(mounted []proc.Mount) (failed error) {
	slices.SortStableFunc(mounted, func(a, b proc.Mount) int { return len(b.Dir) - len(a.Dir) })
	for _, m := range mounted {
		if m.Kind != "gfs2" {
			continue
		}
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
