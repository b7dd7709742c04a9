package client

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
	"ssi/internal/wire"
)

const (
	setID = unix.S_ISUID | unix.S_ISGID
	// safeFileSize is a file size that every file system supports.
	safeFileSize = 1 << 34
)

func fuseAttr(a *rpc.Attr) fuse.Attr {
	return fuse.Attr{Ino: a.Ino, Size: a.Size, Blocks: a.Blocks, Atime: a.Atime, Mtime: a.Mtime, Ctime: a.Ctime,
		Mode: a.Mode, Nlink: a.Nlink, UID: a.UID, GID: a.GID, Rdev: a.Rdev}
}

// answerAttr replies with the attributes of n.
func (q *request) answerAttr(n *inode, ttl time.Duration) unix.Errno {
	a := n.reportedAttr()
	q.Attr(&a, ttl)
	return 0
}

func (q *request) getattr(n *inode) unix.Errno {
	if q.awaitUnlinker(n); q.stopped() {
		return errStopped
	}
	if q.ownThreads[q.PID] && n.hasAttr() {
		return q.answerAttr(n, 0)
	}
	if e := q.hook(n); e != 0 {
		return e
	}
	if !n.wb.unwritten() {
		if e := q.writeBack(n); e != 0 {
			return e
		}
	}
	// A process may still have a descriptor for a deleted file.
	if e := q.hold(n, token.Read); e != 0 && (e != unix.ESTALE || !n.gone) {
		return e
	}
	if !n.gone { // mappings of the file need its size
		if e := q.syncWBSize(n); e != 0 {
			return e
		}
	}
	if e := q.awaitExactAttr(n); e != 0 {
		return e
	}
	if q.PID == q.prober && q.PID != 0 {
		return q.answerProbe(n)
	}
	if e := q.pushAttr(n); e != 0 {
		return e
	}
	if q.noteReader(n); n.extending && n.wb == nil {
		q.detach()
		if size := q.kernelSize(n); size < n.attr.Size && n.extending { // the write(2) has not returned
			a := n.reportedAttr()
			a.Size = size
			q.Attr(&a, 0)
			return 0
		}
	}
	if n.dir != nil {
		q.unpin()
		if e := q.awaitBarrier(n); e != 0 {
			return e
		}
	}
	switch {
	case q.stopped():
		return errStopped
	case !n.fresh, q.fenced, n.revoking, q.hooked(n), n.dir != nil && n.dir.closed(),
		n.sizeStale, n.sizeHidden, n.tracksReaders(), n.id == fuse.Root && !q.probed:
		return q.answerAttr(n, 0)
	}
	n.kernelAttr, n.predicted = true, n.predicted || n.pending > 0
	return q.answerAttr(n, q.attrTTL(n))
}

// awaitExactAttr waits for the answer to the last change of a held file, because only the server knows the ctime and
// block count. Directories and new files are exempt: the kernel reads their attributes to check permissions, which
// would cost one round trip per new name. So are temporary files. See predictedState.
func (q *request) awaitExactAttr(n *inode) unix.Errno {
	last := n.lastChange
	if last == nil || n.dir != nil || !last.awaited && n.fixCtime() || last.op == rpc.Create {
		return 0
	}
	n.noteTrackingCost()
	return q.wait(last.done.next())
}

// pushAttr makes sure that the kernel has the attributes of a held inode, even if it discards the answer to Getattr.
func (q *request) pushAttr(n *inode) unix.Errno {
	if n.gone {
		n.sizeStale, n.wrongSize = false, 0
	} else if e := q.pushSize(n); e != 0 {
		return e
	}
	if n.unconfirmed {
		q.detach()
		done := n.allowBypass()
		q.confirmAttr(n)
		if done(); n.unconfirmed && !n.gone {
			return q.retrySoon()
		}
	}
	return 0
}

// answerSetattr answers with the attributes of a held inode.
func (q *request) answerSetattr(n *inode) unix.Errno {
	if e := q.awaitResize(n); e != 0 {
		return e
	}
	q.expectSize(n, q.SetattrIn().Set&fuse.SetSize != 0)
	return q.answerAttr(n, 0)
}

func (q *request) setattr(n *inode) unix.Errno {
	if e := q.writeBack(n); e != 0 {
		return e
	}
	if ch := q.takePriorChange(); ch != nil {
		if e := cmp.Or(q.await(ch), q.hold(n, token.Write)); e != 0 {
			return e
		}
		q.resyncWBSize(n)
		if e := ignoreKill(q.publishSize(n)); e != 0 {
			return e
		}
		if e := ignoreKill(q.publishOwnership(n, nil)); e != 0 {
			return e
		}
		return q.answerSetattr(n)
	}
	in := q.SetattrIn()
	if in.Set&^(fuse.SetHandle|fuse.SetOwner|fuse.SetCtime|fuse.SetKillSUIDGID) == 0 {
		// The kernel sends this unchecked, for chown(2) with -1 and -1, and before fallocate(2).
		if e := q.hold(n, token.Read); e != 0 {
			return e
		}
		return q.answerSetattr(n)
	}
	if in.Set&(fuse.SetMtime|fuse.SetSize) == fuse.SetMtime && n.wb == nil && n.mappers > 0 && n.hasPages &&
		n.token == token.Write { // a later write-back of earlier stores would overwrite the mtime
		q.detach()
		if q.cleanMapping(n); q.stopped() {
			return errStopped
		}
	}
	defer func() { n.truncating = false }()
	if e := q.changeAttr(n, &in); e != 0 {
		return e
	}
	return q.answerSetattr(n)
}

// changeAttr carries out a Setattr request.
func (q *request) changeAttr(n *inode, in *fuse.SetattrIn) unix.Errno {
	e := q.hold(n, token.Write)
	if e == 0 && needsOwner(in.Set) && !q.owns(n) {
		e = unix.EPERM
	}
	if e == 0 && in.Set&fuse.SetSize != 0 {
		e = cmp.Or(q.checkNotBusy(n, token.Write, rpc.Executing), q.checkDamage(n), q.checkOpenFile(in.Handle),
			q.awaitResize(n))
	}
	if e == 0 && in.Set&fuse.SetSize != 0 {
		e = q.shrinkWB(n, in.Size)
		defer q.resyncWBSize(n)
	}
	if e == 0 {
		e = q.awaitLogSpace(0)
	}
	if e != 0 {
		return e
	}
	now, before, oldOwner := time.Now(), n.attr.Size, n.ownership()
	r := q.setattrRequest(n, in, now)
	if in.Set&fuse.SetSize != 0 {
		n.truncating, n.truncations = true, n.truncations+1
	}
	// Only the server's kernel knows how chown(2) affects the set-ID bits.
	ch, e := q.submit(r, n.attr.Mode&setID == 0 && r.Length < safeFileSize)
	if e != 0 {
		q.dropCaches(n)
		return e
	}
	if n.generation, n.xattrs = n.generation+1, nil; r.Flags&rpc.SetSize != 0 {
		q.truncateCaches(n, r.Length)
	}
	if !ch.answered() {
		applySetattr(&n.attr, r, now)
	}
	q.saveInode(n)
	q.invalidateWBAttr(n) // the file may be set-user-ID now
	n.padded = n.padded || n.hasPages && n.attr.Size < before
	if e = ignoreKill(q.publishOwnership(n, &oldOwner)); e == 0 && n.attr.Size > before {
		return ignoreKill(q.publishSize(n))
	} else if e == 0 {
		return q.deliverShared(n)
	}
	return e
}

// needsOwner reports whether only a file's owner may set these attributes (setattr_prepare in fs/attr.c).
func needsOwner(set uint32) bool {
	return set&(fuse.SetMode|fuse.SetUID|fuse.SetGID) != 0 || set&(fuse.SetAtime|fuse.SetAtimeNow) == fuse.SetAtime ||
		set&(fuse.SetMtime|fuse.SetMtimeNow) == fuse.SetMtime
}

// owns reports whether the caller has the owner's rights on a held file. The kernel has checked this too, but against
// a cached owner that it does not revalidate.
func (q *request) owns(n *inode) bool { return !n.ownerChanged || q.UID == 0 || q.UID == n.attr.UID }

// setattrRequest converts a FUSE Setattr to a request for the server.
func (q *request) setattrRequest(n *inode, in *fuse.SetattrIn, now time.Time) *rpc.Request {
	r := &rpc.Request{Op: rpc.Setattr, File: n.handle, Mode: in.Mode, UID: in.UID, GID: in.GID, Atime: in.Atime,
		Time: in.Mtime}
	for _, f := range [...][2]uint32{{fuse.SetMode, rpc.SetMode}, {fuse.SetUID, rpc.SetUID}, {fuse.SetGID, rpc.SetGID},
		{fuse.SetSize, rpc.SetSize | rpc.SetMtime}, {fuse.SetAtime, rpc.SetAtime}, {fuse.SetMtime, rpc.SetMtime}} {
		if in.Set&f[0] != 0 {
			r.Flags |= f[1]
		}
	}
	if in.Set&fuse.SetAtimeNow != 0 {
		r.Atime = now
	}
	if in.Set&(fuse.SetMtime|fuse.SetMtimeNow) != fuse.SetMtime {
		r.Time = now
	}
	for _, t := range [...]*time.Time{&r.Atime, &r.Time} {
		if t.IsZero() { // a valid time for the kernel, but "unset" in Go
			*t = t.Add(1)
		}
	}
	if in.Set&fuse.SetSize != 0 {
		r.Length = in.Size
		if mode := q.modeAfterWrite(n); in.Set&fuse.SetKillSUIDGID != 0 && mode != n.attr.Mode {
			r.Flags, r.Mode = r.Flags|rpc.SetMode, mode
		}
	}
	return r
}

// modeAfterWrite returns the mode of a file after an unprivileged write (setattr_should_drop_suidgid in fs/attr.c).
func (q *request) modeAfterWrite(n *inode) uint32 {
	if n.attr.Mode&unix.S_IXGRP == 0 && n.attr.GID == q.GID {
		return n.attr.Mode &^ unix.S_ISUID
	}
	return n.attr.Mode &^ setID
}

// applySetattr updates a with the expected result of the Setattr r.
func applySetattr(a *rpc.Attr, r *rpc.Request, now time.Time) {
	a.Ctime = now
	if r.Flags&rpc.SetMode != 0 {
		a.Mode = a.Mode&unix.S_IFMT | r.Mode&0o7777
	}
	if r.Flags&rpc.SetUID != 0 {
		a.UID = r.UID
	}
	if r.Flags&rpc.SetGID != 0 {
		a.GID = r.GID
	}
	if r.Flags&rpc.SetSize != 0 {
		a.Size = r.Length
	}
	if r.Flags&rpc.SetAtime != 0 {
		a.Atime = r.Atime
	}
	if r.Flags&rpc.SetMtime != 0 {
		a.Mtime = r.Time
	}
}

func (q *request) readlink(n *inode) unix.Errno {
	if e := q.hold(n, token.Read); e != 0 {
		return e
	}
	reply, e := q.call(&rpc.Request{Op: rpc.Readlink, File: n.handle}, nil)
	if e == 0 {
		q.Data(reply.Data) // the kernel caches the target, which never changes
	}
	return e
}

func (q *request) statfs() unix.Errno {
	reply, e := q.call(&rpc.Request{Op: rpc.Statfs}, nil)
	var st unix.Statfs_t
	if e != 0 || !wire.Decode(reply.Data, &st) {
		return cmp.Or(e, unix.EIO)
	}
	q.Statfs(&st)
	return 0
}
