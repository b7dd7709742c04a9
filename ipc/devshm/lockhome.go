package devshm

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const (
	// The names under which PID 1 keeps the journals of lockTable and lockOwners.
	keptLocks, keptOwners = "locks of /dev/shm", "lock owners of /dev/shm"

	opListLocks = opShare + 1  // returns the locks that the sender's node holds on a file
	opInterrupt = opShare + 2  // ends the wait of the Setlkw with the same tag
	opReserve   = opShare + 24 // duplicates a lock of the process Lock.Pid

	// lockWaitTime is how long a Setlkw of another node waits before the sender has to repeat it. It is shorter than
	// the deadline of a call.
	lockWaitTime = 5 * time.Second
)

func (l *Lock) of(n id.Node) lock.Lock {
	return lock.Lock{Node: n, Owner: l.GetOwner(), Start: l.GetStart(), End: l.GetEnd(), PID: l.GetPid(),
		Type: lock.Type(l.GetType()), Flock: l.GetFlock()}
}

func wireLock(l lock.Lock) *Lock {
	return &Lock{Owner: l.Owner, Start: l.Start, End: l.End, Pid: l.PID, Type: uint32(l.Type), Flock: l.Flock}
}

// restoreLocks opens the journals. A mount without them was made by a release that leaves locks to the kernel.
func (s *Server) restoreLocks() {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // the clock exists
	s.epoch.Store(uint64(now.Nano()))
	table := &lockTable{session: s.host.Session, withFile: s.withLockedFile}
	s.owners.summarize = s.summarizeClaims
	s.host.Transport.Handle(methodFence, ics.Unary(s.fenceHolders))
	err := errors.Join(openJournal(s.host.Keep, keptLocks, table.restore),
		openJournal(s.host.Keep, keptOwners, s.owners.restore))
	if s.legacy = errors.Is(err, fs.ErrNotExist); s.legacy {
		s.host.Log.Warn("locks in /dev/shm are node-local until this node is rebooted", "op", "devshm")
	} else if err != nil {
		s.host.Log.Error("locks in /dev/shm fail until this node is rebooted", "op", "devshm", "err", err)
	} else {
		s.locks = table
	}
}

// withLockedFile implements lockTable.withFile.
func (s *Server) withLockedFile(node uint64, use func(fd int) bool) error {
	return s.held.hold(node, func() (*os.File, error) { return s.tmpfs.open(node) },
		func(f *file) { f.locked = use(int(f.Fd())) })
}

// expireLocks removes the locks of dead nodes until ctx ends.
func (s *Server) expireLocks(ctx context.Context) {
	for s.locks != nil && ctx.Err() == nil {
		_, changed := s.host.Members()
		s.locks.expire()
		if err := s.owners.publishAll(); err != nil {
			s.host.Log.Warn("cannot publish the holders of lost locks", "op", "devshm", "err", err)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// fileLocks serves api.MethodFileLocks.
func (s *Server) fileLocks(context.Context, struct{}) (all api.FileLocks, _ error) {
	if s.locks != nil {
		s.locks.each(func(node uint64, l lock.Lock, waiting bool) {
			if l.PID == sys.CFSNoPID {
				return
			}
			held := api.CFSLock{Start: l.Start, End: l.End, PID: l.PID, Write: l.Type == lock.Write, Flock: l.Flock}
			all.Locks = append(all.Locks,
				api.FileLock{CFSLock: held, Mount: Dir, Inode: s.inode(node), Waiting: waiting})
		})
	}
	return all, nil
}

// serveLock executes a lock request of node from for a file of this node. It calls blocking before it waits.
func (s *Server) serveLock(ctx context.Context, from id.Node, r *Request, blocking func()) *Reply {
	reply, node, l := &Reply{}, r.GetNode(), r.GetLock().of(from)
	var err error
	if s.locks != nil && l.Type != lock.Unlock {
		err = s.awaitFence(ctx, node, blocking)
	}
	switch op := fuse.Op(r.GetOp()); {
	case err != nil:
	case s.locks == nil:
		err = unix.ENOLCK
	case l.Type > lock.Write, l.Start > l.End, l.End > math.MaxInt64:
		err = unix.EINVAL
	case op == opInterrupt:
		s.locks.interrupt(node, func(w *lockRequest) bool { return w.Node == from && w.tag == r.GetTag() })
	case op == opListLocks:
		for _, held := range s.locks.list(node) {
			if held.Node == from {
				reply.Locks = append(reply.Locks, wireLock(held))
			}
		}
	case op == fuse.Getlk:
		if l, err = s.locks.test(node, l); l.Type != lock.Unlock {
			reply.Locks = []*Lock{wireLock(l)}
		}
	default:
		request := &lockRequest{Lock: l, tag: r.GetTag(), epoch: r.GetEpoch(), uid: r.GetUid(),
			wait: op == fuse.Setlkw}
		if op == opReserve {
			request.PID, request.original = sys.CFSNoPID, l.PID
		}
		err = s.locks.set(ctx, node, request, blocking)
	}
	reply.Errno = uint32(sys.Errno(err))
	return reply
}
