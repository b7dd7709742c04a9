package devshm

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/holder"
	"ssi/internal/fuse"
	"ssi/internal/retry"
)

// rejoinTime is how long a change by a lock holder waits on a fenced node before it fails.
const rejoinTime = 10 * time.Second

// lostLocks reports whether the home of a file may have given away locks of this node, because one of the two was
// declared dead. The file is then unusable here until the descriptors that held locks are closed.
func (s *Server) lostLocks(node uint64) bool {
	if homeOf(node) == 0 {
		return false
	}
	now, _ := s.host.Session(homeOf(node)) // an unknown session equals no claim's
	return s.owners.has(node, func(c claim) bool { return c.Session != now })
}

// holds reports whether the caller or an ancestor has a file open that matches, among the files of other nodes on
// which this node has requested locks. It also returns true if that cannot be determined.
func (q request) holds(match func(node uint64) bool) bool {
	var sets []holder.Set
	for _, node := range q.s.owners.foreignFiles() {
		if match(node) {
			sets = append(sets, holder.Set{File: holder.File{Dev: q.s.device, Ino: q.s.inode(node)}})
		}
	}
	if len(sets) == 0 {
		return false
	}
	q.Detach()
	is, err := holder.Includes(sets, int(q.PID))
	return is || err != nil
}

// checkHolder fails with EIO if the request would change any file for a process that may have lost a lock.
func (q request) checkHolder() error {
	switch q.Op {
	case fuse.Write, fuse.Fallocate, fuse.CopyFileRange, fuse.Setattr, fuse.Setxattr, fuse.Removexattr, fuse.Create,
		fuse.Mknod, fuse.Mkdir, fuse.Symlink, fuse.Link, fuse.Unlink, fuse.Rmdir, fuse.Rename, fuse.Rename2:
	default:
		return nil
	}
	if q.holds(func(uint64) bool { return !q.s.host.Serves() }) && !q.awaitCluster() || q.holds(q.s.lostLocks) {
		return unix.EIO
	}
	if holder.Listed() { // locks of CFS
		if q.Detach(); holder.Check(q.ctx, int(q.PID)) != nil {
			return unix.EIO
		}
	}
	return nil
}

// awaitCluster reports whether this node is back in the cluster within rejoinTime.
func (q request) awaitCluster() bool {
	ctx, cancel := context.WithTimeout(q.ctx, rejoinTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if q.s.host.Serves() {
			return true
		}
	}
	return false
}
