package image

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// A pidfd of the kernel refers to a task, so it reports an exit when a migration ends that task. A migration is
// therefore refused while a user's process that stays behind has one. The parent is exempt, because it keeps a
// surrogate.

// pidfdInode returns the inode number of the pidfds of a process, or 0 if it has gone.
func pidfdInode(pid int) uint64 {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return 0
	}
	defer func() { _ = unix.Close(fd) }()
	inode, _ := sys.Inode(fd) // fstat(2) of a pidfd does not fail
	return inode
}

// watcher returns one of the other processes that has a pidfd for process pid, or 0.
func (o *others) watcher(pid int) int {
	holders := o.files[proc.PidfdLink]
	if len(holders) == 0 && o.listed == nil {
		return 0
	}
	inode := pidfdInode(pid)
	if o.listed != nil {
		holders = o.withLink(proc.PidfdLink, inode)
	}
	for _, h := range holders {
		var st unix.Stat_t
		if unix.Stat(h.path(), &st) != nil || st.Ino != inode || proc.LocalView(h.pid) {
			continue
		} else if own, _ := proc.RelativesOf(int32(pid)); int(own.Parent) != h.pid {
			return h.pid
		}
	}
	return 0
}

// checkWatchers fails if another process would take the departure of this one for its exit.
func (s *Snapshot) checkWatchers() error {
	if !s.taskEnds {
		return nil
	}
	if pid := s.others.watcher(s.p.PID); pid != 0 {
		return fmt.Errorf("process %d has a pidfd for it, and would see it exit", pid)
	}
	return nil
}

// CheckUnwatched fails if a user's process has a pidfd for one of the holders that a returning job will end.
func CheckUnwatched(holders []int32) error {
	if len(holders) == 0 {
		return nil
	}
	all := others{files: map[string][]holder{}, but: func(int) bool { return false }}
	all.readLinks()
	for _, pid := range holders {
		if by := all.watcher(int(pid)); by != 0 {
			return fmt.Errorf("process %d on this node has a pidfd for process %d", by, pid)
		}
	}
	return nil
}
