package procfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// `mount --bind /proc DIR`, as scripts do it for a chroot, leaves out what is mounted in /proc: such a view is bare,
// it has nothing of the kernel's own. Who looks for that gets the plain proc(5) of this node in the place of the
// mount, and looks again.

// belowMount reports whether a node is a directory that has a mount on it in every view that is not bare.
func (t *tree) belowMount(n uint64, i ident) bool {
	if n == localID {
		return true
	}
	name, ok := "", false
	if i.kind == kindStatic {
		name, ok = t.staticName(n)
	}
	return ok && t.bound[name]
}

// fillIn puts the plain proc(5) in the place of the bare views that the caller of r sees.
func (t *tree) fillIn(r *fuse.Request) {
	t.wait(r, func(context.Context) {
		if err := replaceBare(t.real, r.PID); err != nil {
			r.Error(unix.ENOENT)
			return
		}
		r.Error(unix.ESTALE) // the kernel begins the path anew
	})
}

// replaceBare works in the mount namespace of a thread, on a thread of its own. It asks nothing of the view: to open
// where it is mounted takes no request.
func replaceBare(real *os.File, tid uint32) error {
	of := strconv.FormatUint(uint64(tid), 10)
	mounts, err := os.ReadFile(real.Name() + "/" + of + "/mountinfo")
	if err != nil {
		return err
	}
	bare := bareViews(mounts)
	if len(bare) == 0 {
		return unix.ENOENT
	}
	root, err := unix.Openat(int(real.Fd()), of+"/root", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(root) }()
	ns, err := unix.Openat(int(real.Fd()), of+"/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(ns) }()
	var plain []int
	defer func() {
		for _, fd := range plain {
			_ = unix.Close(fd)
		}
	}()
	for range bare {
		fd, err := unix.OpenTree(int(real.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
		if err != nil {
			return fmt.Errorf("open_tree: %w", err)
		}
		plain = append(plain, fd)
	}
	return sys.OnThread(func() error {
		if err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(ns, unix.CLONE_NEWNS)); err != nil {
			return err
		}
		for i, at := range bare {
			if err := replace(root, at, plain[i]); err != nil {
				return err
			}
		}
		return nil
	})
}

// replace puts a mount below that at a path, and takes that one away.
func replace(root int, at string, with int) error {
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT}
	fd, err := unix.Openat2(root, at, how)
	if err != nil {
		return fmt.Errorf("openat2 %s: %w", at, err)
	}
	defer func() { _ = unix.Close(fd) }()
	const beneath = 0x200 // MOVE_MOUNT_BENEATH of linux/mount.h
	if err := unix.MoveMount(with, "", fd, "",
		unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH|beneath); err != nil {
		return fmt.Errorf("move_mount below %s: %w", at, err)
	}
	if err := unix.Fchdir(fd); err != nil {
		return err
	}
	return unix.Unmount(".", unix.MNT_DETACH)
}

// bareViews is where the view is mounted without the plain proc(5) in it, by the mounts of a process
// (proc_pid_mountinfo(5)).
func bareViews(mounts []byte) (at []string) {
	whole := map[string]bool{} // mounts that have something at .local
	var views []proc.Mount
	for _, m := range proc.Mounts(string(mounts)) {
		switch {
		case m.Root == "/" && m.Kind == "fuse."+fsName:
			views = append(views, m)
		case strings.HasSuffix(m.Dir, "/.local"):
			whole[m.Parent] = true
		}
	}
	for _, v := range views {
		if !whole[v.ID] {
			at = append(at, v.Dir)
		}
	}
	return at
}
