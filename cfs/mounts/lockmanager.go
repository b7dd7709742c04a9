package mounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

// userStack is OCFS2's name for the kernel's lock manager, regardless of which program controls it.
const userStack = "pcmk"

// GFS2Magic is the statfs(2) type of GFS2, from include/uapi/linux/gfs2_ondisk.h.
const GFS2Magic = 0x01161970

// LockManager prepares the kernel's distributed lock manager for GFS2 and OCFS2, and unmounts them at shutdown.
type LockManager struct {
	Users   *Namespace
	Modules *Modules
	Memory  bool // the machine's own root is in memory
}

// Foreign reports whether another program is installed to control the lock manager.
func (lm *LockManager) Foreign(ctx context.Context) bool {
	return lm.Users.hasAny(ctx, "/usr/sbin/dlm_controld")
}

// LoadIfNeeded loads the lock manager if the root has programs that use it, because they do not load it themselves. It
// does nothing if the operator has chosen sanlock or O2CB: lvmlockd and the OCFS2 tools use whichever manager they
// find running.
func (lm *LockManager) LoadIfNeeded(ctx context.Context) error {
	for range retry.Until(ctx, time.Second, 2*time.Second) {
		if _, rooted := Rooted(); rooted || !lm.Memory {
			break
		}
	}
	switch {
	case ctx.Err() != nil,
		!lm.Users.hasAny(ctx, "/usr/lib/x86_64-linux-gnu/libdlm.so.3", "/usr/lib/aarch64-linux-gnu/libdlm.so.3"),
		lm.Foreign(ctx), lm.Users.hasAny(ctx, "/usr/sbin/sanlock", "/etc/ocfs2/cluster.conf"):
		return nil //nolint:nilerr // the daemon is exiting, or the manager is not needed
	case lm.Users.hasAny(ctx, "/sbin/mount.ocfs2"):
		return lm.loadOCFS2(ctx)
	}
	return lm.Modules.LoadAny(ctx, "dlm")
}

// loadOCFS2 selects the cluster stack. mount.ocfs2 does so too, but mount(2) and fsck.ocfs2 do not. The node manager
// module is loaded because the tools read its version with any stack.
func (lm *LockManager) loadOCFS2(ctx context.Context) error {
	if err := errors.Join(lm.Modules.LoadAny(ctx, "ocfs2_nodemanager"),
		lm.Modules.LoadAny(ctx, "ocfs2_stack_user")); err != nil {
		return err
	}
	return os.WriteFile("/sys/fs/ocfs2/cluster_stack", []byte(userStack), 0)
}

// Prepare loads the lock manager if m needs it, and calls ready to wait until it works. It does nothing if ready is
// nil. Errors are left for the mount to report.
func (lm *LockManager) Prepare(ctx context.Context, m api.MountInfo, ready func(context.Context) error) {
	if ready != nil && (m.Kind == "gfs2" && lm.Modules.LoadAny(ctx, "gfs2") == nil ||
		slices.Contains(m.Options, "cluster_stack="+userStack) && lm.loadOCFS2(ctx) == nil) && !lm.Foreign(ctx) {
		ctx, cancel := context.WithTimeout(ctx, setupTimeout)
		defer cancel()
		_ = ready(ctx)
	}
}

// ReleaseDisks unmounts all GFS2 and OCFS2 file systems, and those on the given volumes (MAJOR:MINOR). It is called at
// shutdown, after user processes have exited, because the kernel needs the node daemon to release their locks. The
// kernel may release the locks after ReleaseDisks returns.
func (lm *LockManager) ReleaseDisks(ctx context.Context, volumes []string) error {
	table, err := lm.Users.OpenTable(ctx)
	if err != nil {
		return err
	}
	users, err := table.Mounts()
	if err = errors.Join(err, table.Close()); err != nil {
		return err
	}
	killGFS2Users()
	err = lm.Users.Do(ctx, func() error { return detachLocked(users, volumes) })
	own, readErr := os.ReadFile("/proc/self/mountinfo")
	return errors.Join(err, readErr, detachLocked(proc.Mounts(string(own)), volumes))
}

// killGFS2Users kills the daemons whose root directory is on GFS2.
func killGFS2Users() {
	pids, _ := proc.Numbers("/proc") // a missed process keeps the disk busy, which is reported later
	for _, pid := range pids {
		roots, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/root", pid))
		if pid != 1 && pid != os.Getpid() && slices.ContainsFunc(roots, onGFS2) {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
}

func onGFS2(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && st.Type == GFS2Magic
}

// isLocked reports whether a mount relies on the kernel's lock manager.
func isLocked(m proc.Mount, volumes []string) bool {
	if m.Kind == "btrfs" { // Btrfs reports an anonymous device number
		m.Dev, _ = BlockDeviceNumber(m.Source) // on failure, the disk stays busy, which is reported later
	}
	return m.Kind == "gfs2" || m.Kind == "ocfs2" || slices.Contains(volumes, m.Dev)
}

// detachLocked detaches the mounts that rely on the lock manager. It syncs them first, in case a process keeps one in
// use.
func detachLocked(mounted []proc.Mount, volumes []string) (failed error) {
	onCFS := Root(mounted).Kind == api.KindCFS
	mounted = slices.DeleteFunc(mounted, func(m proc.Mount) bool { return !isLocked(m, volumes) })
	if onCFS && len(mounted) > 0 { // the cfs daemon has exited, so path lookups fail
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
