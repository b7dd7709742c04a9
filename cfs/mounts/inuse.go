package mounts

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

var (
	// errStaysLocal is wrapped by the errors that depend on how a disk is being used.
	errStaysLocal = errors.New("cannot share the disk")
	errInUse      = fmt.Errorf("%w while local programs use it: they would miss writes from other nodes",
		errStaysLocal)
)

// inUse reports whether a process uses the mount at dir, which has no submounts. umount(2) with MNT_EXPIRE fails with
// EBUSY in that case. It unmounts only on a second call with no access in between, which the stat prevents.
func inUse(dir string) bool {
	_, _ = os.Stat(dir)
	return errors.Is(unix.Unmount(dir, unix.MNT_EXPIRE), unix.EBUSY)
}

// guestsUse is inUse for processes from other nodes, which have their own copies of the mounts.
func guestsUse(dir string) bool {
	return slices.ContainsFunc(ctxnode.Dwellers(), func(pid int) (used bool) {
		_ = sys.InMounts(pid, func() error { used = inUse(dir); return nil }) // fails if the process has exited
		return used
	})
}

// treeInUse reports whether /proc shows another process that uses the top mount at dir or one of its submounts. That
// includes programs in the shared root that use the copies in their own namespaces, as services do, or a detached
// mount of one of the disks.
func treeInUse(mounted []proc.Mount, dir string) (bool, error) {
	has := func(list []proc.Mount, id string) bool {
		return slices.ContainsFunc(list, func(m proc.Mount) bool { return m.ID == id })
	}
	tree := mountTree(mounted, dir)
	_, rooted := Rooted()
	own, ownErr := os.ReadFile("/proc/self/mountinfo")
	pids, err := proc.Numbers("/proc")
	return slices.ContainsFunc(pids, func(pid int) bool {
		table := sync.OnceValue(func() []proc.Mount {
			info, _ := proc.File(pid, "mountinfo") // empty if the root of the process is detached
			return proc.Mounts(string(info))
		})
		return pid != os.Getpid() && usesMount(pid, func(id, device string) bool {
			i := slices.IndexFunc(tree, func(m proc.Mount) bool { return m.Dev == device })
			switch {
			case has(tree, id):
				return true
			case i < 0 || !rooted || len(table()) > 0 && Root(table()).Kind != api.KindCFS:
				return false
			case has(table(), id):
				return has(mountTree(table(), dir), id)
			}
			return len(DiskDirs(tree[i:i+1])) > 0 && !has(proc.Mounts(string(own)), id)
		})
	}), errors.Join(ownErr, err)
}

// usesMount reports whether a process has a directory, descriptor or mapping in a mount that matches.
func usesMount(pid int, match func(id, device string) bool) bool {
	base := fmt.Sprintf("/proc/%d/", pid)
	links := []string{"cwd", "root"}
	for _, dir := range []string{"fd/", "map_files/"} {
		entries, _ := os.ReadDir(base + dir) // none if the process has exited
		for _, e := range entries {
			links = append(links, dir+e.Name())
		}
	}
	return slices.ContainsFunc(links, func(link string) bool {
		var st unix.Statx_t
		// AT_STATX_DONT_SYNC keeps a file server that does not answer from blocking the search.
		err := unix.Statx(unix.AT_FDCWD, base+link, unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &st)
		return err == nil && match(strconv.FormatUint(st.Mnt_id, 10), fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor))
	})
}
