package client

import (
	"context"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// lockOwner identifies the owner of a lock: a descriptor table or an open file, by the kernel's scrambled address.
type lockOwner struct {
	Number uint64
	Flock  bool
}

// lockTypes maps the types of package lock to those of fcntl(2).
var lockTypes = [...]uint32{lock.Unlock: unix.F_UNLCK, lock.Read: unix.F_RDLCK, lock.Write: unix.F_WRLCK}

// lock handles Getlk, Setlk and Setlkw. The server grants locks, except on a file that only this node uses
// (lock_local.go). The client records them to reclaim them after reconnecting.
func (q *request) lock(n *inode) unix.Errno {
	if q.awaitWBReleases(n); q.stopped() {
		return errStopped
	}
	in := q.LockIn()
	o, kind := q.opens[in.Handle], slices.Index(lockTypes[:], in.Lock.Type)
	if o == nil || kind < 0 {
		return unix.EINVAL
	}
	l := lock.Lock{Node: 1, Owner: in.Owner, Start: in.Lock.Start, End: in.Lock.End, PID: in.Lock.PID,
		Type: lock.Type(kind), Flock: in.Flock}
	if l.Flock && n.wb != nil { // see transferLocks
		l.Owner = o.handle
	}
	if o.revoked && l.Type != lock.Unlock {
		return unix.EIO
	}
	if q.Op == fuse.Getlk && l.Type == lock.Unlock {
		return q.ownLock(n, l)
	}
	if lost, conflicts := q.lostLocks.Test(n.handle, l); conflicts && l.Type != lock.Unlock {
		return q.answerLostConflict(n, lost)
	}
	if q.Op == fuse.Getlk && q.locksLocally(n) {
		found, _ := q.locks.Test(n.handle, l)
		q.answerGetlk(found)
		return 0
	} else if q.Op == fuse.Getlk {
		reply, e := q.call(&rpc.Request{Op: rpc.TestLock, File: n.handle, Lock: l}, nil)
		if e == 0 {
			q.answerGetlk(reply.Lock)
		}
		return e
	}
	if q.withholdsNeighbor(n, l) {
		return unix.EIO
	}
	defer q.addOwner(o, l)()
	if q.Op == fuse.Setlk && q.reserved(n, l) {
		return q.duplicateLock(n, l, l.PID)
	}
	if l.Flock {
		for _, held := range q.locks.Locks(n.handle) { // a repeated request must not conflict with a reservation
			if held.Flock && held.Owner == l.Owner && held.Type == l.Type {
				if e := q.duplicateLock(n, held, sys.CFSNoPID); e != unix.EAGAIN {
					return e
				}
			}
		}
	}
	return q.setLock(n, l)
}

func (q *request) answerGetlk(found lock.Lock) {
	q.Lock(fuse.Lock{Start: found.Start, End: found.End, Type: lockTypes[min(found.Type, lock.Write)], PID: found.PID})
}

// addOwner ties a lock that is about to be requested to o, so that closing o releases it at the latest. The request
// must call done when it ends.
func (c *Client) addOwner(o *openFile, l lock.Lock) (done func()) {
	if l.Type == lock.Unlock {
		return func() {}
	}
	owner := lockOwner{l.Owner, l.Flock}
	if !slices.Contains(o.owners, owner) {
		o.owners = append(o.owners, owner)
		o.inode.addLocker(o)
		c.saveOpen(o)
	}
	o.locking, o.unlocking = append(o.locking, owner), without(o.unlocking, owner)
	return func() { o.locking = without(o.locking, owner) }
}

func (n *inode) addLocker(o *openFile) {
	if n.lockers == nil {
		n.lockers = map[*openFile]bool{}
	}
	n.lockers[o] = true
}

func (q *request) setLock(n *inode, l lock.Lock) unix.Errno {
	if q.flushBeforeUnlock(n, l); q.stopped() {
		return errStopped
	}
	note := func(l lock.Lock) {
		q.locks.Force(n.handle, l)
		q.saveLocks(n)
		q.noteUnlocked(n)
	}
	if _, lost := q.lostHolders[n]; !lost && q.locksLocally(n) && q.checkSession() == 0 {
		if _, conflicts := q.locks.Test(n.handle, l); !conflicts {
			note(l)
			q.reportLock(n, l)
			return 0
		} else if q.Op == fuse.Setlk && !l.Flock {
			return unix.EAGAIN
		}
	}
	// Forget a lock before releasing it: the server may grant it to another node at once, so it must not be reclaimed.
	// flock(2) releases a lock before it requests another type.
	if none := l; l.Type == lock.Unlock || l.Flock && !slices.ContainsFunc(q.locks.Locks(n.handle),
		func(held lock.Lock) bool { return held.Flock && held.Owner == l.Owner && held.Type == l.Type }) {
		none.Type = lock.Unlock
		note(none)
		q.releaseLost(n, none)
	}
	r := &rpc.Request{Op: rpc.SetLock, File: n.handle, Lock: l, UID: q.UID}
	if q.Op == fuse.Setlkw && l.Type != lock.Unlock {
		r.Flags = rpc.Wait
		defer context.AfterFunc(q.Context(context.Background()), func() {
			q.mu.Lock()
			defer q.mu.Unlock()
			q.cancelLockWait(r)
		})()
	}
	q.checkOthers(n)
	q.noteLockCall(n, r)
	_, e := q.call(r, func(*rpc.Reply) { note(l) })
	if e == unix.EINTR && r.Flags == rpc.Wait {
		q.cancelLockWait(r)
	}
	return e
}

// cancelLockWait cancels a blocking lock request whose caller has received a signal.
func (c *Client) cancelLockWait(r *rpc.Request) {
	call := c.calls[r.Tag]
	if call == nil || call.cancelled || c.stopped() {
		return
	}
	if c.conn == nil {
		delete(c.calls, r.Tag)
		call.onReply(&rpc.Reply{Errno: unix.EINTR})
		return
	}
	call.cancelled = true
	c.send(&rpc.Request{Op: rpc.Cancel, Offset: r.Tag})
	c.flushSoon()
}

// unlock releases an owner's locks on a file. The owner stays registered with each open file through which it is
// waiting for a lock, or requests one meanwhile.
func (q *request) unlock(n *inode, owner lockOwner) unix.Errno {
	if e := q.abandonUpdate(n, owner); e == errStopped || e == errRestart || e == unix.EINTR {
		return e // after EINTR the caller exits, and unlockClosed tries again
	}
	locked := false // includes requested locks, which may be granted after the caller was killed
	for o := range n.lockers {
		if slices.Contains(o.owners, owner) {
			locked = true
			if !slices.Contains(o.locking, owner) {
				o.unlocking = append(without(o.unlocking, owner), owner)
			}
		}
	}
	if locked {
		all := lock.Lock{Node: 1, Owner: owner.Number, End: math.MaxInt64, Flock: owner.Flock}
		if e := q.setLock(n, all); e == errStopped || e == errRestart {
			return e
		}
	}
	for o := range n.lockers {
		if slices.Contains(o.unlocking, owner) {
			o.owners, o.unlocking = without(o.owners, owner), without(o.unlocking, owner)
			q.saveOpen(o)
		}
	}
	return 0
}

// unlockClosed releases the flock(2) and open file description locks of a released file. The kernel identifies their
// owner by the file's address. If a new file at that address requests a lock before the Release arrives, the locks
// last until the new file is released.
func (q *request) unlockClosed(o *openFile) unix.Errno {
	for _, owner := range slices.Clone(o.owners) {
		taken := false
		for next := range o.inode.lockers {
			taken = taken || next != o && slices.Contains(next.owners, owner) &&
				!slices.Contains(next.unlocking, owner)
		}
		if taken {
			o.owners = without(o.owners, owner)
		} else if e := q.unlock(o.inode, owner); e != 0 {
			return e
		}
	}
	return 0
}

// without removes the first occurrence of one from all.
func without[T comparable](all []T, one T) []T {
	if i := slices.Index(all, one); i >= 0 {
		return slices.Delete(all, i, i+1)
	}
	return all
}
