package client

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// ioctl handles the CFS ioctls. They list locks as proc_pid_fdinfo(5) does for other file systems, so that a migrating
// process loses none.
func (q *request) ioctl(n *inode) unix.Errno {
	in := q.IoctlIn()
	o := q.opens[in.Handle]
	if o != nil && slices.Contains([]uint32{sys.CFSStartSync, sys.CFSFinishSync, sys.CFSSetWriteError}, in.Command) {
		return q.handoverIoctl(o, in.Command)
	}
	if o != nil && in.Command == sys.CFSSkipFlush && q.UID == 0 {
		o.borrowers = append(without(o.borrowers, q.PID), q.PID)
		q.Result(0, nil)
		return 0
	}
	if o == nil || !slices.Contains([]uint32{sys.CFSOwnLocks, sys.CFSNodeLocks, sys.CFSListHeld, sys.CFSReserve,
		sys.CFSLetGo, sys.CFSSharedWrites, sys.CFSSupervise, sys.CFSGetAlias, sys.CFSListLocked}, in.Command) {
		return unix.ENOTTY
	}
	if o.revoked {
		return unix.EIO
	}
	if in.Command == sys.CFSSupervise {
		return q.supervise(o)
	}
	if in.Command != sys.CFSOwnLocks && in.Command != sys.CFSNodeLocks {
		return q.migrationIoctl(o, in.Command)
	}
	var locks []sys.CFSLock
	for _, l := range q.locks.Locks(n.handle) {
		if in.Command == sys.CFSNodeLocks || slices.Contains(o.owners, lockOwner{l.Owner, l.Flock}) {
			locks = append(locks, ioctlLock(l))
		}
	}
	return q.answerLocks(len(locks), locks)
}

// ioctlLock converts a lock to the format of the ioctls.
func ioctlLock(l lock.Lock) sys.CFSLock {
	return sys.CFSLock{Start: int64(l.Start), End: int64(l.End), Write: l.Type == lock.Write, Flock: l.Flock}
}

// answerLocks replies to an ioctl with count entries.
func (q *request) answerLocks(count int, entries any) unix.Errno {
	out, err := binary.Append(nil, binary.NativeEndian, entries)
	if err != nil || len(out) > sys.CFSLocksSize {
		return unix.E2BIG
	}
	q.Result(int32(count), out)
	return 0
}

// ownLock answers F_OFD_GETLK for F_UNLCK, which asks for a lock of the open file description itself (Linux 6.5).
func (q *request) ownLock(n *inode, query lock.Lock) unix.Errno {
	found := fuse.Lock{Type: unix.F_UNLCK}
	for _, l := range q.locks.Locks(n.handle) {
		if !l.Flock && l.Owner == query.Owner && l.Start <= query.End && query.Start <= l.End {
			found = fuse.Lock{Start: l.Start, End: l.End, Type: lockTypes[l.Type], PID: l.PID}
			break
		}
	}
	q.Lock(found)
	return 0
}
