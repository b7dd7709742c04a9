package image

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// lockHolders shows that locks on a mapped file do not depend on the mapping, because descriptors of other processes
// hold them.
type lockHolders struct {
	s    *Snapshot
	area area

	searched map[int]bool  // processes
	asked    []holder      // one for each open file description
	locks    []sys.CFSHeld // theirs, until they are claimed
}

// claim reports whether a descriptor holds a lock that no earlier call has claimed. It tries the lock's taker first.
func (o *lockHolders) claim(l sys.CFSHeld) bool {
	found := func(pid int) bool {
		o.search(pid)
		i := slices.Index(o.locks, l)
		if i >= 0 {
			o.locks = slices.Delete(o.locks, i, i+1)
		}
		return i >= 0
	}
	if o.searched == nil {
		o.searched = map[int]bool{0: true, o.s.p.PID: true, os.Getpid(): true}
	}
	return found(int(l.PID)) || slices.ContainsFunc((&others{but: func(int) bool { return false }}).pids(), found)
}

// search adds the locks of a process's descriptors for the file, once.
func (o *lockHolders) search(pid int) {
	if o.searched[pid] {
		return
	}
	o.searched[pid] = true
	task, in := proc.Task(pid), o.s.Inodes[o.area.Inode-1]
	fds, _ := proc.Numbers(pathOf(task, "fd")) // empty if it has exited
	for _, fd := range fds {
		h := holder{task, fd}
		if !h.isOf(o.area) || slices.ContainsFunc(o.asked, h.same) {
			continue
		}
		locks, _ := h.locks(o.s.cfs[in.Device]) // then it proves nothing
		o.asked, o.locks = append(o.asked, h), append(o.locks, locks...)
	}
}

// hasEnded reports whether a lock has been released since it was listed, which the frozen process cannot have done.
func (o *lockHolders) hasEnded(l sys.CFSHeld) bool {
	now, err := o.s.locksOn(o.area, kernelLocks)
	return err == nil && !slices.Contains(now, l)
}

// isOf reports whether the descriptor is for the file of an area. It asks no server.
func (h holder) isOf(a area) bool {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, h.path(), unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st)
	return err == nil && a.file == fmt.Sprintf("%02x:%02x %d", st.Dev_major, st.Dev_minor, st.Ino)
}

// locks returns those that were taken through a descriptor, as Snapshot.locksOn lists them. A descriptor that has been
// closed has none.
func (h holder) locks(onCFS bool) ([]sys.CFSHeld, error) {
	if !onCFS {
		info, _ := proc.File(h.pid, "fdinfo/"+strconv.Itoa(h.fd))
		var locks []sys.CFSHeld
		for line := range strings.Lines(string(info)) {
			if w := strings.Fields(line); len(w) == 9 && w[0] == "lock:" {
				locks = append(locks, parseHeld(w[1:]))
			}
		}
		return locks, nil
	}
	fd, err := sys.CopyFile(h.pid, h.fd)
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.ESRCH) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(fd) }()
	_, _ = unix.IoctlRetInt(fd, sys.CFSSkipFlush) // an earlier cfs daemon does not know it
	all, err := sys.CFSHeldLocks(fd)
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.ENOTTY) { // O_PATH, or a daemon that cannot migrate locks
		return nil, nil
	}
	all = slices.DeleteFunc(all, func(l sys.CFSHeld) bool { return !l.Own })
	for i := range all {
		all[i].Own = false
	}
	return all, err
}

// mayHaveLocks is false if the descriptor has been closed, or no lock was taken through it.
func (h holder) mayHaveLocks(onCFS bool) bool {
	locks, err := h.locks(onCFS)
	return len(locks) > 0 || err != nil
}

// parseHeld takes the eight words of a line of proc_locks(5).
func parseHeld(w []string) sys.CFSHeld {
	pid, _ := strconv.Atoi(w[4]) // the kernel has written it; OFDLCK has -1
	return sys.CFSHeld{CFSLock: parseLock(w).ofCFS(), PID: uint32(max(pid, 0))}
}
