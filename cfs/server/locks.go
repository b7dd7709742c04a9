package server

import (
	"errors"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
)

func validLock(l lock.Lock) bool { return l.Type <= lock.Write && l.Start <= l.End }

// lock works on TestLock, SetLock and Cancel.
func (s *Server) lock(l *link, r *rpc.Request) {
	var reply rpc.Reply
	var woken []lock.Waiter
	var err error
	granted := true
	r.Lock.Node = l.node
	switch {
	case r.Op == rpc.Cancel:
		if s.locks.Cancel(lock.Waiter{Node: l.node, Tag: r.Offset}) || s.cancelDeferred(l, r.Offset) {
			s.send(l, &rpc.Reply{Kind: rpc.Answer, Tag: r.Offset, Errno: unix.EINTR})
		}
		return
	case !validLock(r.Lock):
		err = unix.EINVAL
	case !s.files.signed(r.File):
		err = unix.ESTALE
	case r.Op == rpc.TestLock && r.Lock.Type == lock.Unlock: // asks for the inode number, to list the file's locks
		reply.Entries = make([]rpc.Entry, 1)
		reply.Entries[0], err = s.describe(r.File, nil)
	case r.Op == rpc.SetLock && r.Flags&rpc.Granted != 0 && l.features.Has(rpc.LocalLocks):
		s.recordLock(l, r)
		return
	case s.deferLock(l, r):
		return
	case r.Op == rpc.SetLock && r.Lock.Type != lock.Unlock && s.mappings.damaged(r.File):
		s.refuseLock(l, r)
		return
	case r.Op == rpc.TestLock:
		reply.Lock, _ = s.locks.Test(r.File, r.Lock)
	case r.Flags&rpc.Inherit != 0:
		woken, err = s.locks.InheritAs(r.UID, r.File, r.Lock, uint32(r.Offset))
	case r.Flags&rpc.Wait != 0:
		granted, woken, err = s.locks.WaitAs(r.UID, r.File, r.Lock, r.Tag)
	default:
		woken, err = s.locks.SetAs(r.UID, r.File, r.Lock)
	}
	switch {
	case errors.Is(err, lock.ErrConflict):
		err = unix.EAGAIN
	case errors.Is(err, lock.ErrDeadlock):
		err = unix.EDEADLK
	case errors.Is(err, lock.ErrLimit):
		err = unix.ENOLCK
	}
	if granted || err != nil {
		s.answer(l, r, &reply, err)
	}
	s.wake(woken)
}

// recordLock records a lock that a client has granted. Like a claim, it is a fact.
func (s *Server) recordLock(l *link, r *rpc.Request) {
	woken, err := s.locks.SetAs(r.UID, r.File, r.Lock)
	if s.wake(woken); err == nil {
		return
	}
	s.config.Log.Error("a client has granted a lock that the server would refuse", "op", "cfs",
		"export", s.config.Dir, "node", l.node, "err", err)
	l.Abort() // the client claims all its locks on the next connection
}

// wake tells those who have waited that they have their locks.
func (s *Server) wake(waiters []lock.Waiter) {
	for _, w := range waiters {
		s.tell(w.Node, &rpc.Reply{Kind: rpc.Answer, Tag: w.Tag})
	}
}

// refuseLock fails a SetLock on a damaged file. As in Linux, a flock(2) conversion that fails drops the old lock.
func (s *Server) refuseLock(l *link, r *rpc.Request) {
	s.answer(l, r, &rpc.Reply{}, unix.EIO)
	if !r.Lock.Flock || r.Flags&rpc.Inherit != 0 {
		return
	}
	for _, held := range s.locks.Locks(r.File) {
		if held.Flock && held.Node == l.node && held.Owner == r.Lock.Owner && held.Type != r.Lock.Type {
			held.Type = lock.Unlock
			woken, _ := s.locks.Set(r.File, held) // releasing a whole lock cannot fail
			s.wake(woken)
			return
		}
	}
}
