package devshm

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cluster/iod"
	"ssi/internal/fuse"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// maxRemoteWaits and maxRemoteWaitsUser limit the blocking requests for locks on other nodes. Each occupies one of the
// calls to its node, which all users share.
const maxRemoteWaits, maxRemoteWaitsUser = 3072, 1024

// lock answers Getlk, Setlk and Setlkw.
func (q request) lock() error {
	if q.s.locks == nil {
		return unix.ENOLCK
	}
	interrupted := q.Context(q.ctx)
	for _, released := range q.s.owners.releases(q.Node) {
		q.Detach()
		select {
		case <-released:
		case <-interrupted.Done():
			return unix.EINTR
		}
	}
	in := q.LockIn()
	who := lockOwner{in.Owner, in.Flock}
	l := lock.Lock{Owner: in.Owner, Start: in.Lock.Start, End: in.Lock.End, PID: in.Lock.PID,
		Type: typeOf(in.Lock.Type), Flock: in.Flock}
	session, known := q.s.lockSession(q.Node)
	switch {
	case !known, q.s.lostLocks(q.Node):
		return unix.EIO
	case q.Op == fuse.Getlk:
		return q.testLock(l)
	case l.Type != lock.Unlock:
		end, err := q.s.owners.begin(q.Node, claim{who, in.Handle, session})
		defer end()
		if err != nil {
			return unix.ENOLCK
		}
	case l.Start == 0 && l.End == math.MaxInt64:
		return q.unlockOwner(who)
	}
	_, err := q.sendLock(interrupted, q.Op, l)
	return err
}

// testLock answers Getlk. A request of type F_UNLCK asks for a lock of the owner itself (F_OFD_GETLK, Linux 6.5).
func (q request) testLock(asked lock.Lock) error {
	op, found := fuse.Getlk, lock.Lock{}
	if asked.Type == lock.Unlock {
		op = opListLocks
	}
	locks, err := q.sendLock(q.ctx, op, asked)
	if err != nil {
		return err
	}
	for _, l := range locks {
		if op == fuse.Getlk || !l.Flock && l.Owner == asked.Owner && l.Start <= asked.End && asked.Start <= l.End {
			found = l.of(0)
			break
		}
	}
	q.Lock(fuse.Lock{Start: found.Start, End: found.End, Type: fcntlTypes[min(found.Type, lock.Write)],
		PID: found.PID})
	return nil
}

// listLocks answers the Ioctl sys.CFSOwnLocks, which replaces the lock lines of proc_pid_fdinfo(5).
func (q request) listLocks() error {
	in := q.IoctlIn()
	if in.Command != sys.CFSOwnLocks {
		return q.reservationIoctl()
	}
	own, err := q.s.heldLocks(q.ctx, q.Node, in.Handle)
	if err != nil {
		return err
	}
	out, err := binary.Append(nil, binary.NativeEndian, own)
	if err != nil || len(out) > sys.CFSLocksSize {
		return unix.E2BIG
	}
	q.Result(int32(len(own)), out)
	return nil
}

// heldLocks returns the locks on a file whose owners have requested one through an open file.
func (s *Server) heldLocks(ctx context.Context, node, handle uint64) (held []sys.CFSLock, _ error) {
	match := func(c claim) bool { return c.Handle == handle }
	if !s.owners.has(node, match) {
		return nil, nil
	} else if s.lostLocks(node) {
		return nil, unix.EIO
	}
	locks, err := s.callLock(ctx, &Request{Op: uint32(opListLocks), Node: node})
	for _, l := range locks {
		if s.owners.has(node, func(c claim) bool { return match(c) && c.Owner == lockOwner{l.Owner, l.Flock} }) {
			held = append(held, sys.CFSLock{Start: int64(l.Start), End: int64(l.End), Flock: l.Flock,
				Write: lock.Type(l.Type) == lock.Write})
		}
	}
	return held, err
}

// unlockOwner ends all locks and claims of an owner on the file.
func (q request) unlockOwner(who lockOwner) error {
	return q.s.owners.withdraw(q.Node, who, func() error { return q.unlock(who) })
}

func (q request) unlock(who lockOwner) error {
	_, err := q.sendLock(q.ctx, fuse.Setlk, lock.Lock{Owner: who.Number, Flock: who.Flock, End: math.MaxInt64})
	if errors.Is(err, unix.ESTALE) || errors.Is(err, unix.ENOLCK) { // the home has no such file, or no locks
		return nil
	}
	return err
}

// releaseLocks ends the locks of an open file. No caller could be given an error, so it retries as long as the home
// is a member. It must be called before Detach, to stay ahead of later lock requests.
func (q request) releaseLocks() {
	owners, done := q.s.owners.release(q.Node, q.CloseIn().Handle)
	for _, who := range owners {
		for range retry.Until(q.ctx, 10*time.Millisecond, time.Second) {
			if q.unlock(who) == nil {
				break
			}
		}
	}
	if q.ctx.Err() == nil { // otherwise the next daemon gets the request again
		done()
	}
}

// sendLock has the home of the file execute a lock request. A wait ends with EINTR once interrupted has ended.
func (q request) sendLock(interrupted context.Context, op fuse.Op, l lock.Lock) ([]*Lock, error) {
	r := &Request{Op: uint32(op), Node: q.Node, Lock: wireLock(l), Tag: q.Unique, Uid: q.UID}
	if homeOf(q.Node) == 0 {
		reply := q.s.serveLock(interrupted, q.s.host.Self, r, q.Detach)
		return reply.GetLocks(), reply.err()
	}
	q.Detach()
	if op == fuse.Setlkw {
		if !q.s.remoteWaits.Take(q.UID, maxRemoteWaits, maxRemoteWaitsUser) {
			return nil, unix.ENOLCK
		}
		defer q.s.remoteWaits.Give(q.UID)
		defer q.forwardInterrupt(interrupted)()
	}
	for {
		locks, err := q.s.callLock(q.ctx, r)
		if !errors.Is(err, unix.EINTR) && !errors.Is(err, errSuperseded) {
			return locks, err
		} else if interrupted.Err() != nil && errors.Is(err, unix.EINTR) {
			return nil, err
		}
	}
}

// forwardInterrupt tells the home when the caller gets a signal, until stop is called. The message is repeated because
// it can overtake the request.
func (q request) forwardInterrupt(interrupted context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(q.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-interrupted.Done():
		case <-ctx.Done():
			return
		}
		for range retry.Until(ctx, 10*time.Millisecond, time.Second) {
			_, _ = q.s.ask(ctx, homeOf(q.Node), &Request{Op: uint32(opInterrupt), Node: q.Node, Tag: q.Unique})
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// callLock sends a lock request to the home of its file. The request must not wait if that is this node.
func (s *Server) callLock(ctx context.Context, r *Request) ([]*Lock, error) {
	home, reply := homeOf(r.GetNode()), &Reply{}
	if home == 0 {
		reply = s.serveLock(ctx, s.host.Self, r, nil)
		return reply.GetLocks(), reply.err()
	}
	err := s.host.Try(ctx, home, func(ctx context.Context) error {
		r.Epoch = s.epoch.Load()
		err := s.host.Transport.Call(ctx, home, methodDo, r, reply)
		if err != nil {
			s.epoch.Add(1)
		}
		return err
	})
	switch _, known := s.host.Session(home); {
	case known && errors.Is(err, iod.ErrGone):
		return nil, unix.ESTALE
	case err != nil:
		return nil, unix.EIO
	case errors.Is(reply.err(), unix.ENOSYS): // the home runs an earlier release
		return nil, unix.ENOLCK
	}
	return reply.GetLocks(), reply.err()
}
