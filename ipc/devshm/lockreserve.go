package devshm

import (
	"encoding/binary"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/internal/sys"
)

// rexecd reserves the locks that a remote command has inherited, with the same ioctls as on CFS. The owner of a
// reservation is the complement of its file handle.

// reservationIoctl answers those ioctls.
func (q request) reservationIoctl() error {
	in := q.IoctlIn()
	if q.UID != 0 || q.s.locks == nil {
		return unix.ENOTTY
	}
	var err error
	switch in.Command {
	case sys.CFSGetAlias:
		return q.answerAlias()
	case sys.CFSListHeld:
		return q.listHeld(in.Handle)
	case sys.CFSReserve:
		err = q.reserve(in.Handle)
	case sys.CFSLetGo:
		if err = q.unlockOwner(lockOwner{^in.Handle, true}); err == nil {
			err = q.unlockOwner(lockOwner{^in.Handle, false})
		}
	default:
		err = unix.ENOTTY
	}
	if err == nil {
		q.Result(0, nil)
	}
	return err
}

func (q request) answerAlias() error {
	node := q.Node
	if _, known := q.s.lockSession(node); known && q.s.lostLocks(node) {
		return unix.ENOLINK
	}
	if homeOf(node) == 0 {
		a, err := q.s.tmpfs.stat(node)
		if err != nil {
			return err
		}
		node = q.s.tell(a).GetNode()
	}
	name := aliasPrefix + strconv.FormatUint(node, 16)
	q.Result(int32(len(name)), []byte(name))
	return nil
}

// listHeld answers sys.CFSListHeld, but only with the locks of the open file.
func (q request) listHeld(handle uint64) error {
	locks, err := q.sendLock(q.ctx, opListLocks, lock.Lock{})
	if err != nil || q.s.lostLocks(q.Node) {
		return unix.EIO
	}
	var held []sys.CFSHeld
	for _, l := range locks {
		who := lockOwner{l.Owner, l.Flock}
		if q.s.owners.has(q.Node, func(c claim) bool { return c.Handle == handle && c.Owner == who }) {
			held = append(held, sys.CFSHeld{Owner: l.Owner, PID: l.Pid, Own: true,
				Start: int64(l.Start), End: int64(l.End), Flock: l.Flock, Write: lock.Type(l.Type) == lock.Write})
		}
	}
	out, err := binary.Append(nil, binary.NativeEndian, held)
	if err != nil || len(out) > sys.CFSLocksSize {
		return unix.E2BIG
	}
	q.Result(int32(len(held)), out)
	return nil
}

func (q request) reserve(handle uint64) error {
	var r sys.CFSReservation
	if _, err := binary.Decode(q.Input, binary.NativeEndian, &r); err != nil || r.For != sys.CFSNoPID {
		return unix.EINVAL
	}
	l := lock.Lock{Owner: ^handle, Start: uint64(r.Start), End: uint64(r.End), PID: r.From, Type: lock.Read,
		Flock: r.Flock}
	if r.Write {
		l.Type = lock.Write
	}
	session, known := q.s.lockSession(q.Node)
	if !known || q.s.lostLocks(q.Node) {
		return unix.EIO
	}
	end, err := q.s.owners.begin(q.Node, claim{lockOwner{l.Owner, l.Flock}, handle, session})
	defer end()
	if err == nil {
		_, err = q.sendLock(q.ctx, opReserve, l)
	}
	return err
}

// hasLostReservation reports whether rexecd has yet to end a command whose locked file has ended with its home.
func (s *Server) hasLostReservation() bool {
	return slices.ContainsFunc(s.owners.files(), func(node uint64) bool {
		return s.lostLocks(node) && s.owners.has(node, func(c claim) bool { return c.Owner.Number == ^c.Handle })
	})
}

// duplicate handles the requests that must not conflict with an equal lock: a reservation, and the repetition of a
// flock(2), which may be reserved. Neither changes the union of the locks.
func (t *lockTable) duplicate(node uint64, r *lockRequest) (handled bool, _ error) {
	key := tableKey(node)
	if r.PID != sys.CFSNoPID {
		return r.Flock && slices.ContainsFunc(t.table.Locks(key), func(held lock.Lock) bool {
			return held.Flock && held.Node == r.Node && held.Owner == r.Owner && held.Type == r.Type
		}), nil
	}
	if _, err := t.table.Inherit(key, r.Lock, r.original); err != nil {
		return true, unix.EAGAIN
	}
	return true, t.save(node, t.table.Locks(key))
}
