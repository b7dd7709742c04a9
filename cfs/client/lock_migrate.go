package client

import (
	"encoding/base64"
	"encoding/binary"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/sys"
)

// A lock migrates with its process by being held several times at once. On the target, root takes a reservation that
// duplicates the process's lock, and the restored process then duplicates the reservation. Like any lock, each of the
// three ends with its open file or its node, so a failed migration needs no rollback.

// migrationIoctl handles the ioctls that migrate locks.
func (q *request) migrationIoctl(o *openFile, command uint32) (e unix.Errno) {
	n := o.inode
	switch {
	case q.UID != 0:
		return unix.EPERM
	case command == sys.CFSListHeld:
		var all []sys.CFSHeld
		for _, l := range q.locks.Locks(n.handle) {
			all = append(all, sys.CFSHeld{CFSLock: ioctlLock(l), Owner: l.Owner, PID: l.PID,
				Own: slices.Contains(o.owners, lockOwner{l.Owner, l.Flock})})
		}
		return q.answerLocks(len(all), all)
	case command == sys.CFSListLocked:
		return q.listLocked()
	case command == sys.CFSGetAlias:
		name := aliasPrefix + base64.RawURLEncoding.EncodeToString([]byte(n.handle))
		return q.answerLocks(len(name), []byte(name))
	case command == sys.CFSSharedWrites:
		return q.sharedWrites(n)
	case command == sys.CFSReserve:
		e = q.reserveLock(o)
	default:
		for _, owner := range slices.Clone(o.owners) {
			if e == 0 {
				e = q.unlock(n, owner)
			}
		}
	}
	if e == 0 {
		q.Result(0, nil)
	}
	return e
}

// listLocked answers sys.CFSListLocked.
func (q *request) listLocked() unix.Errno {
	var numbers []uint64
	for handle := range q.locks.Files() {
		if len(numbers) == sys.CFSLocksSize/8 {
			return unix.E2BIG
		} else if n := q.handles[handle]; n != nil { // otherwise nobody has it mapped
			numbers = append(numbers, n.attr.Ino)
		}
	}
	return q.answerLocks(len(numbers), numbers)
}

// reserveLock reserves a lock for a process that is migrating to this node. The owner is the complement of the file
// handle, so that a restarted client also recognises the reservation.
func (q *request) reserveLock(o *openFile) unix.Errno {
	var r sys.CFSReservation
	if _, err := binary.Decode(q.Input, binary.NativeEndian, &r); err != nil || r.Start < 0 || r.End < r.Start {
		return unix.EINVAL
	}
	l := lock.Lock{Node: 1, Owner: ^o.handle, Start: uint64(r.Start), End: uint64(r.End), PID: r.For, Type: lock.Read,
		Flock: r.Flock}
	if r.Write {
		l.Type = lock.Write
	}
	defer q.addOwner(o, l)()
	return q.duplicateLock(o.inode, l, r.From)
}

// reserved reports whether l is reserved for the process that requests it.
func (c *Client) reserved(n *inode, l lock.Lock) bool {
	return slices.ContainsFunc(c.locks.Locks(n.handle), func(held lock.Lock) bool {
		return c.opens[^held.Owner] != nil && held.PID == l.PID && held.Covers(l)
	})
}

// duplicateLock takes l alongside the existing lock of process pid.
func (q *request) duplicateLock(n *inode, l lock.Lock, pid uint32) unix.Errno {
	r := &rpc.Request{Op: rpc.SetLock, File: n.handle, Lock: l, Flags: rpc.Inherit, Offset: uint64(pid), UID: q.UID}
	q.noteLockCall(n, r)
	_, e := q.call(r, func(*rpc.Reply) {
		q.locks.Force(n.handle, l)
		q.saveLocks(n)
	})
	return e
}

// sharedWrites answers sys.CFSSharedWrites. Other nodes report their open files when they give up their tokens.
func (q *request) sharedWrites(n *inode) unix.Errno {
	e := q.hold(n, token.Write)
	if e == 0 {
		e = q.stat(n)
	}
	switch {
	case e != 0:
	case n.others&rpc.Writing != 0, n.others&rpc.Open != 0 && n.writers > 0:
		q.Result(1, nil)
	default:
		q.Result(0, nil)
	}
	return e
}

// aliasPrefix precedes the handle in a result of sys.CFSGetAlias.
const aliasPrefix = "\x01ssi-handle:"

// aliasHandle returns the handle in the name of a Lookup, if root asks for the alias of a regular file.
func (q *request) aliasHandle() (_ rpc.Handle, ok bool) {
	text, ok := strings.CutPrefix(q.Name, aliasPrefix)
	if !ok || q.UID != 0 {
		return "", false
	}
	h, err := base64.RawURLEncoding.DecodeString(text)
	return string(h), err == nil && len(h) > 0 && rpc.Type(string(h)) == unix.S_IFREG
}

// lookupAlias answers the Lookup of an alias. The server checks the signature of the handle.
func (q *request) lookupAlias(h rpc.Handle) unix.Errno {
	n := q.getInode(h)
	if e := q.hold(n, token.Read); e != 0 {
		return e
	}
	q.awaitUnlinker(n)
	size := q.unchangedSize(n)
	if q.stopped() {
		return errStopped
	}
	e := q.entry(n)
	if e.EntryTTL = 0; n.lookups > 1 {
		e.Attr.Size = size
	}
	q.allowAttrCaching(n, e)
	q.Entry(e)
	return 0
}
