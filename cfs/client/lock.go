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
type owner struct {
	Number uint64
	Flock  bool
}

// lockTypes are those of fcntl(2), by those of package lock.
var lockTypes = [...]uint32{lock.Unlock: unix.F_UNLCK, lock.Read: unix.F_RDLCK, lock.Write: unix.F_WRLCK}

// lock answers Getlk, Setlk and Setlkw. The server decides; the client notes what it has, to claim it.
func (q *request) lock(n *node) unix.Errno {
	if q.awaitHeirs(n); q.over() {
		return ended
	}
	in := q.LockIn()
	o, kind := q.opens[in.Handle], slices.Index(lockTypes[:], in.Lock.Type)
	if o == nil || kind < 0 {
		return unix.EINVAL
	}
	l := lock.Lock{Node: 1, Owner: in.Owner, Start: in.Lock.Start, End: in.Lock.End, PID: in.Lock.PID,
		Type: lock.Type(kind), Flock: in.Flock}
	if l.Flock && n.twin != nil { // see bequeath
		l.Owner = o.handle
	}
	if o.broken && l.Type != lock.Unlock {
		return unix.EIO
	}
	if q.Op == fuse.Getlk && l.Type == lock.Unlock {
		return q.ownLock(n, l)
	}
	if lost, conflicts := q.lostLocks.Test(n.handle, l); conflicts && l.Type != lock.Unlock {
		return q.yieldToLost(n, lost)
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
		return q.inherit(n, l, l.PID)
	}
	return q.setLock(n, l)
}

func (q *request) answerGetlk(found lock.Lock) {
	q.Lock(fuse.Lock{Start: found.Start, End: found.End, Type: lockTypes[min(found.Type, lock.Write)], PID: found.PID})
}

// addOwner has a lock that is about to be asked for end with an open file, at the latest. The request calls done
// when it ends.
func (c *Client) addOwner(o *open, l lock.Lock) (done func()) {
	if l.Type == lock.Unlock {
		return func() {}
	}
	who := owner{l.Owner, l.Flock}
	if !slices.Contains(o.owners, who) {
		o.owners = append(o.owners, who)
		o.node.addLocker(o)
		c.keepOpen(o)
	}
	o.asking, o.leaving = append(o.asking, who), without(o.leaving, who)
	return func() { o.asking = without(o.asking, who) }
}

func (n *node) addLocker(o *open) {
	if n.lockers == nil {
		n.lockers = map[*open]bool{}
	}
	n.lockers[o] = true
}

func (q *request) setLock(n *node, l lock.Lock) unix.Errno {
	if q.flushBeforeUnlock(n, l); q.over() {
		return ended
	}
	note := func(l lock.Lock) {
		q.locks.Force(n.handle, l)
		q.keepLocks(n)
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
			q.cancel(r)
		})()
	}
	_, e := q.call(r, func(*rpc.Reply) { note(l) })
	if e == unix.EINTR && r.Flags == rpc.Wait {
		q.cancel(r)
	}
	return e
}

// cancel ends the wait for a lock, whose program has got a signal.
func (c *Client) cancel(r *rpc.Request) {
	call := c.calls[r.Tag]
	if call == nil || call.cancelled || c.over() {
		return
	}
	if c.conn == nil {
		delete(c.calls, r.Tag)
		call.then(&rpc.Reply{Errno: unix.EINTR})
		return
	}
	call.cancelled = true
	c.send(&rpc.Request{Op: rpc.Cancel, Offset: r.Tag})
	c.flushSoon()
}

// unlock ends the locks that an owner has on a file. It stays one of the open files through which it asks for another
// meanwhile, or waits for one.
func (q *request) unlock(n *node, who owner) unix.Errno {
	locked := false // or has asked to: if it was killed meanwhile, the lock may still come
	for o := range n.lockers {
		if slices.Contains(o.owners, who) {
			locked = true
			if !slices.Contains(o.asking, who) {
				o.leaving = append(without(o.leaving, who), who)
			}
		}
	}
	if locked {
		all := lock.Lock{Node: 1, Owner: who.Number, End: math.MaxInt64, Flock: who.Flock}
		if e := q.setLock(n, all); e == ended || e == again {
			return e
		}
	}
	for o := range n.lockers {
		if slices.Contains(o.leaving, who) {
			o.owners, o.leaving = without(o.owners, who), without(o.leaving, who)
			q.keepOpen(o)
		}
	}
	return 0
}

// unlockClosed ends the locks of an open file that is released: those of flock(2), and of open file descriptions. The
// kernel names their owner by its address. If the next file at that address has asked for a lock before the Release
// has come, they end with that.
func (q *request) unlockClosed(o *open) unix.Errno {
	for _, who := range slices.Clone(o.owners) {
		taken := false
		for next := range o.node.lockers {
			taken = taken || next != o && slices.Contains(next.owners, who) && !slices.Contains(next.leaving, who)
		}
		if taken {
			o.owners = without(o.owners, who)
		} else if e := q.unlock(o.node, who); e != 0 {
			return e
		}
	}
	return 0
}

// without takes an owner out of a list, once.
func without(all []owner, who owner) []owner {
	if i := slices.Index(all, who); i >= 0 {
		return slices.Delete(all, i, i+1)
	}
	return all
}
