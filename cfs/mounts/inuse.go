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
	return slices.ContainsFunc(pids, func(pid int) bool {
		return usesMount(pid, func(id, _ string) bool { return slices.Contains(ids, id) })
	}), err
}

// copiesInUse reports whether a program in the shared root uses a disk at or below dir through a mount that has been
// detached, or through the copy in its own namespace, as services do.
func copiesInUse(mounted []proc.Mount, dir string) (bool, error) {
	if _, rooted := Rooted(); !rooted { // there are no such programs yet
		return false, nil
	}
	var devices []string
	for _, at := range DiskDirs(mounted) {
		if AtOrAbove(at)(dir) {
			devices = append(devices, Top(mounted, at).Dev)
		}
	}
	own, ownErr := os.ReadFile("/proc/self/mountinfo")
	pids, err := proc.Numbers("/proc")
	return slices.ContainsFunc(pids, func(pid int) bool {
		table := sync.OnceValue(func() []proc.Mount {
			info, _ := proc.File(pid, "mountinfo") // empty if the root of the process is detached
			return proc.Mounts(string(info))
		})
		return usesMount(pid, func(id, device string) bool {
			if !slices.Contains(devices, device) || len(table()) > 0 && Root(table()).Kind != api.KindCFS {
				return false
			}
			attached := slices.ContainsFunc(append(proc.Mounts(string(own)), table()...),
				func(m proc.Mount) bool { return m.ID == id })
			return !attached || slices.Contains(diskIDs(table(), dir), id)
		})
	}), errors.Join(ownErr, err)
}

// checkNoneEntered returns errInUse if a program has entered the direct mounts at dir before they were detached. The
// kernel does not check that for a mount with submounts. mounted is the table from before.
func checkNoneEntered(mounted []proc.Mount, dir string) error {
	return sys.OnThread(func() error { // a new thread has this node's own /proc
		used, err := copiesInUse(mounted, dir)
		if used {
			return errInUse
		}
		return err
	})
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
