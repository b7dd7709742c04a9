package client

import (
	"context"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/internal/fuse"
)

// owner is that of locks: a table of descriptors or an open file, as the kernel has scrambled it.
type lockOwner struct {
	Number uint64
	Flock  bool
}

// lockTypes are those of fcntl(2), by those of package lock.
var lockTypes = [...]uint32{lock.Unlock: unix.F_UNLCK, lock.Read: unix.F_RDLCK, lock.Write: unix.F_WRLCK}

// lock answers Getlk, Setlk and Setlkw. The server decides; the client notes what it has, to claim it.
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
	if l.Flock && n.wb != nil { // see bequeath
		l.Owner = o.handle
	}
	if o.locksLost && l.Type != lock.Unlock {
		return unix.EIO
	}
	if q.Op == fuse.Getlk && l.Type == lock.Unlock {
		return q.ownLock(n, l)
	}
	if lost, conflicts := q.lostLocks.Test(n.handle, l); conflicts && l.Type != lock.Unlock {
		return q.answerLostConflict(n, lost)
	}
	if q.Op == fuse.Getlk {
		reply, e := q.call(&rpc.Request{Op: rpc.TestLock, File: n.handle, Lock: l}, nil)
		if e == 0 {
			q.answerGetlk(reply.Lock)
		}
		return e
	}
	defer q.addOwner(o, l)()
	if q.Op == fuse.Setlk && q.reserved(n, l) {
		return q.duplicateLock(n, l, l.PID)
	}
	return q.setLock(n, l)
}

func (q *request) answerGetlk(found lock.Lock) {
	q.Lock(fuse.Lock{Start: found.Start, End: found.End, Type: lockTypes[min(found.Type, lock.Write)], PID: found.PID})
}

// addOwner has a lock that is about to be asked for end with an open file, at the latest. The request calls done
// when it ends.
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
	}
	// What the server may give to others as soon as it hears of this must not be claimed any more. flock(2) lets go
	// of a lock before it asks for another kind.
	if none := l; l.Type == lock.Unlock || l.Flock && !slices.ContainsFunc(q.locks.Locks(n.handle),
		func(held lock.Lock) bool { return held.Flock && held.Owner == l.Owner && held.Type == l.Type }) {
		none.Type = lock.Unlock
		note(none)
		q.releaseLost(n, none)
	}
	r := &rpc.Request{Op: rpc.SetLock, File: n.handle, Lock: l}
	if q.Op == fuse.Setlkw && l.Type != lock.Unlock {
		r.Flags = rpc.Wait
		defer context.AfterFunc(q.Context(context.Background()), func() {
			q.mu.Lock()
			defer q.mu.Unlock()
			q.cancelLockWait(r)
		})()
	}
	_, e := q.call(r, func(*rpc.Reply) { note(l) })
	if e == unix.EINTR && r.Flags == rpc.Wait {
		q.cancelLockWait(r)
	}
	return e
}

// cancel ends the wait for a lock, whose program has got a signal.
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

// unlock ends the locks that an owner has on a file. It stays one of the open files through which it asks for another
// meanwhile, or waits for one.
func (q *request) unlock(n *inode, owner lockOwner) unix.Errno {
	locked := false // or has asked to: if it was killed meanwhile, the lock may still come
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

// unlockClosed ends the locks of an open file that is released: those of flock(2), and of open file descriptions. The
// kernel names their owner by its address. If the next file at that address has asked for a lock before the Release
// has come, they end with that.
func (q *request) unlockClosed(o *openFile) unix.Errno {
	for _, owner := range slices.Clone(o.owners) {
		taken := false
		for next := range o.inode.lockers {
			taken = taken || next != o && slices.Contains(next.owners, owner) && !slices.Contains(next.unlocking, owner)
		}
		if taken {
			o.owners = without(o.owners, owner)
		} else if e := q.unlock(o.inode, owner); e != 0 {
			return e
		}
	}
	return 0
}

// without takes an owner out of a list, once.
func without(all []lockOwner, owner lockOwner) []lockOwner {
	if i := slices.Index(all, owner); i >= 0 {
		return slices.Delete(all, i, i+1)
	}
	return all
}
