package mounts

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

var errInUse = errors.New("cannot share the disk while local programs use it: they would miss writes from other nodes")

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

// treeInUse reports whether a user process or a guest uses a directly mounted disk at or below dir. It searches
// /proc, because umount(2) always finds a mount with submounts busy.
func treeInUse(mounted []proc.Mount, dir string) (bool, error) {
	ids := diskIDs(mounted, dir)
	for _, pid := range ctxnode.Dwellers() {
		info, _ := proc.File(pid, "mountinfo") // empty if the process has exited
		ids = append(ids, diskIDs(proc.Mounts(string(info)), dir)...)
	}
	pids, err := proc.Numbers("/proc")
	return slices.ContainsFunc(pids, func(pid int) bool { return usesMount(pid, ids) }), err
}

// diskIDs returns the mount IDs of the directly mounted disks at or below dir.
func diskIDs(mounted []proc.Mount, dir string) (ids []string) {
	for _, at := range DiskDirs(mounted) {
		if AtOrAbove(at)(dir) {
			ids = append(ids, Top(mounted, at).ID)
		}
	}
	return ids
}

// usesMount reports whether a process has a directory, descriptor or mapping in one of the mounts.
func usesMount(pid int, ids []string) bool {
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
		return err == nil && slices.Contains(ids, strconv.FormatUint(st.Mnt_id, 10))
	})
}
