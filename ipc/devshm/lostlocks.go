package devshm

import (
	"context"
	"errors"
	"slices"
	"time"

	"ssi/cfs/holder"
	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/retry"
)

// rejoinTime is how long a change by a lock holder waits on a fenced node if its caller is dying or unknown.
const rejoinTime = 10 * time.Second

// lockSession returns the session on which the locks of a file depend. Even a lock on a file of this node ends when
// the node is declared dead, because the others may then reuse the name.
func (s *Server) lockSession(node uint64) (_ iod.Session, known bool) {
	if homeOf(node) == 0 {
		return s.host.OwnSession()
	}
	return s.host.Session(homeOf(node))
}

// lostLocks reports whether the home of a file may have given away locks of this node, because one of the two was
// declared dead. The file is then unusable here until the descriptors that held locks are closed.
func (s *Server) lostLocks(node uint64) bool {
	now, _ := s.lockSession(node) // an unknown session equals no claim's
	return s.owners.has(node, func(c claim) bool { return c.Session != now })
}

// summarizeClaims implements lockOwners.summarize.
func (s *Server) summarizeClaims(node uint64, claims []*claimState) holder.Claim {
	summary := holder.Claim{File: s.identity(node), Incarnation: uint64(claims[0].Session.Own)}
	now, known := s.lockSession(node)
	if known && slices.ContainsFunc(claims, func(c *claimState) bool { return c.Session != now }) {
		summary.Incarnation = 0
	}
	return summary
}

func (s *Server) identity(node uint64) holder.File {
	return holder.File{Dev: s.device, Ino: s.inode(node)}
}

// mayHaveLostLocks reports whether any lock of this node, in /dev/shm or on CFS, is lost or in doubt.
func (s *Server) mayHaveLostLocks() bool {
	return holder.Listed() || slices.ContainsFunc(s.owners.files(), s.lostLocks)
}

// excludeMappers precedes each request of another node for a file of this one. Mappings at the home are the kernel's
// own, so only killing stops the stores of a process that has lost a lock.
func (s *Server) excludeMappers(ctx context.Context, op fuse.Op, node uint64) error {
	s.fence.require(ics.Caller(ctx).Epoch) // the caller may give the file the name of one that has ended
	if op != fuse.Read && op != fuse.Write && op != opShare || !s.mayHaveLostLocks() {
		return nil
	}
	pids, err := holder.ExcludeMappers(ctx, s.identity(node))
	if len(pids) > 0 {
		s.host.Log.Warn("killed holders of lost locks that map a file which another node needs", "op", "devshm",
			"inode", s.inode(node), "pids", pids)
	}
	return err
}

// holderSets returns the holders of the files that have claims and match.
func (s *Server) holderSets(match func(node uint64) bool) (sets []holder.Set) {
	for _, node := range s.owners.files() {
		if match(node) {
			sets = append(sets, holder.Set{File: s.identity(node)})
		}
	}
	return sets
}

// holds reports whether the caller or an ancestor has a file open that matches, among the files on which this node
// has requested locks. It also returns true if that cannot be determined.
func (q request) holds(match func(node uint64) bool) bool {
	sets := q.s.holderSets(match)
	if len(sets) == 0 {
		return false
	}
	q.Detach()
	is, err := holder.Includes(sets, int(q.PID))
	return is || err != nil
}

func (q request) changesFile() bool {
	switch q.Op {
	case fuse.Write, fuse.Fallocate, fuse.CopyFileRange, fuse.Setattr, fuse.Setxattr, fuse.Removexattr, fuse.Create,
		fuse.Mknod, fuse.Mkdir, fuse.Symlink, fuse.Link, fuse.Unlink, fuse.Rmdir, fuse.Rename, fuse.Rename2:
		return true
	}
	return q.setsFlags()
}

// checkHolder fails with EIO if the request would change any file for a process that may have lost a lock.
func (q request) checkHolder() error {
	if !q.changesFile() {
		return nil
	}
	if q.holds(func(uint64) bool { return !q.s.host.Serves() }) && !q.awaitCluster() || q.holds(q.s.lostLocks) {
		return ioError(holder.ErrLost)
	}
	if holder.Listed() { // locks of CFS
		q.Detach()
		if err := q.s.checkLocks(q.ctx, int(q.PID), q.CallerWaits); err != nil {
			return ioError(err)
		}
	}
	return nil
}

// checkLocks is like holder.Check, but outlasts network outages for as long as the caller waits.
func (s *Server) checkLocks(ctx context.Context, tid int, waits func() bool) error {
	for outages := s.host.WatchOutages(s.host.Self); ; {
		if err := holder.Check(ctx, tid); !errors.Is(err, holder.ErrDoubtful) || !outages.Survived(ctx, waits) {
			return err
		}
	}
}

// awaitCluster waits until this node is back in the cluster. It returns false if the caller is killed first.
func (q request) awaitCluster() bool {
	began := time.Now()
	for range retry.Until(q.ctx, time.Millisecond, 100*time.Millisecond) {
		if q.s.host.Serves() {
			return true
		} else if time.Since(began) > rejoinTime && !q.CallerWaits() {
			break
		}
	}
	return false
}
