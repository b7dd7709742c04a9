package client

import (
	"cmp"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// write answers Write.
func (q *request) write(n *inode) (e unix.Errno) {
	in := q.IO()
	var written span
	if in.How&fuse.WriteCache != 0 {
		written, e = q.writePages(n, &in)
	} else {
		written, e = q.writeCall(n, &in)
		short := written.to-written.from < uint64(len(q.Input))
		if short && n.exclusive() && e != errRestart && e != errStopped {
			q.rejectCached(n) // the data may be in a mapped page, or have reached the server through an overlay
		}
	}
	if e == 0 {
		q.Count(written.to - written.from)
	}
	return e
}

// writePages handles pages that the kernel writes back.
func (q *request) writePages(n *inode, in *fuse.IO) (written span, e unix.Errno) {
	if ch := q.takePriorChange(); ch != nil {
		written, e = q.awaitWrite(ch)
	} else if e = q.holdForPages(n, in); e == 0 {
		n.overlay.apply(in.Offset, q.Input)
		written, e = q.writeHeld(n, in, in.Offset, n.attr.UID)
	}
	if e == 0 && written.to-written.from < uint64(len(q.Input)) { // the kernel ignores the count
		e = unix.ENOSPC
	}
	if e != 0 && e != errRestart && e != errStopped {
		q.recordLoss(e, n.handle)
		if n.hasRejected() && n.lostPageDrops == 0 {
			// The pages cannot be dropped before this answer. Given an error, the kernel would return it from msync(2)
			// at once (fuse_fsync in fs/fuse/file.c). So Fsync and Flush report it, after they have dropped the pages.
			q.invalidateAttr(n)
			return span{in.Offset, in.Offset + uint64(len(q.Input))}, 0
		}
	}
	if e == 0 {
		n.stored = n.mappers > 0
		q.invalidateAttr(n) // the mtime has changed
	}
	return written, e
}

func (q *request) holdForPages(n *inode, in *fuse.IO) (e unix.Errno) {
	if n.lostPageDrops > 0 {
		q.markDamaged(n)
		return unix.EIO
	}
	if n.token == token.Write { // a revocation may be waiting for these very pages
		n.pins, q.pinned = n.pins+1, append(q.pinned, n)
	} else if e = q.checkOpenFile(in.Handle); e == 0 {
		e = q.hold(n, token.Write)
	}
	if e != 0 {
		return e
	}
	if q.Resent { // the kernel may also resend a write(2) whose overlay covers these pages
		q.detach()
		if q.drain(n); q.stopped() {
			return errStopped
		}
	}
	return q.awaitLogSpace(len(q.Input))
}

// restoreOverlay rebuilds the overlay of a write(2) that an earlier process recorded.
func (q *request) restoreOverlay() {
	if n := q.inodes[q.Node]; q.Op == fuse.Write && !q.onWBMount() && q.IO().How&fuse.WriteCache == 0 && n != nil {
		n.overlay = &overlay{offset: q.priorChange.request().Offset, data: slices.Clone(q.Input)}
		n.lastCaller = q.PID
	}
}

func (q *request) awaitWrite(ch *change) (span, unix.Errno) {
	e, from := q.await(ch), ch.request().Offset
	return span{from, from + ch.count()}, e
}

// writeCall handles all or part of a write(2). The calling thread holds the inode lock.
func (q *request) writeCall(n *inode, in *fuse.IO) (written span, e unix.Errno) {
	defer func() { n.overlay, n.sizeHidden = nil, false }()
	var oldOwner *ownership
	grows := true
	if ch := q.takePriorChange(); ch != nil {
		written, e = q.awaitWrite(ch)
		e = noRestart(e, q.hold(n, token.Write))
	} else {
		var offset uint64
		if offset, e = q.prepareWrite(n, in); e != 0 {
			return span{}, e
		}
		grows, oldOwner = offset+uint64(len(q.Input)) > n.attr.Size, new(n.ownership())
		if !q.onWBMount() { // even without cached pages: a read can add some while the write waits for the server
			n.sizeHidden, n.reportedSize = grows, n.attr.Size
			if n.mappers > 0 {
				n.overlay = &overlay{offset: offset, data: slices.Clone(q.Input)}
			}
		}
		written, e = q.writeHeld(n, in, offset, q.UID)
	}
	if e == 0 && !q.onWBMount() { // in the write-back mount the kernel handles pages, size and O_SYNC
		n.overlay.markVisible()
		q.dropOverwritten(n, written, grows)
		_, cutShort := q.deadlocked[q.PID] // a page fault has failed, and the kernel will retry it
		n.inCall, n.lastCaller = cutShort || len(q.Input) >= maxSegments, q.PID
		n.overlay, n.sizeHidden, n.extending = nil, false, grows
	}
	if e == 0 && grows {
		e = q.publishSize(n)
	} else if e == 0 {
		e = q.deliverShared(n)
	}
	if e == 0 {
		e = q.publishOwnership(n, oldOwner)
	}
	if e != 0 || q.onWBMount() {
		return written, e
	}
	if in.Flags&unix.O_DSYNC != 0 {
		e = noRestart(q.fsync(n, in.Handle, 0))
	}
	// The kernel will compute the new size from its own offset, which may be outdated.
	if n.endMoved = written.from != in.Offset; in.Offset > written.from {
		q.prepareOvershoot(n, written.from, in.Offset+written.to-written.from)
	} else if n.endMoved {
		q.detach()
		q.extendKernel(n, n.attr.Size)
	}
	if q.stopped() {
		return written, errStopped
	}
	if e == 0 && in.Offset <= written.from {
		n.lateSize = in.Offset + written.to - written.from
	}
	return written, e
}

// deliverShared waits until the server has the changes to a held file, if another node has it open. If they died with
// this node, fsync(2) on the other node could not report the loss.
func (q *request) deliverShared(n *inode) unix.Errno {
	if n.others&rpc.Open == 0 || n.pending == 0 {
		return 0
	}
	_, e := q.call(&rpc.Request{Op: rpc.Stat, File: n.handle}, n.noteOthers)
	return ignoreKill(noRestart(e))
}

// ignoreKill filters the result of a wait that follows a change. A killed caller never sees the success, but the
// kernel needs it to update its size and pages.
func ignoreKill(e unix.Errno) unix.Errno {
	if e == unix.EINTR {
		return 0
	}
	return e
}

// prepareWrite holds a file for a write(2), with room in the log, and returns the offset to write at.
func (q *request) prepareWrite(n *inode, in *fuse.IO) (offset uint64, e unix.Errno) {
	if e = q.checkOpenFile(in.Handle); e == 0 {
		e = cmp.Or(q.holdData(n, token.Write), q.checkOpenFile(in.Handle)) // it may be revoked meanwhile
	}
	if e == 0 && q.onWBMount() { // the kernel caches what it writes through
		if n.hasPages = true; n.mappers > 0 {
			e = q.beforeWritablePages(n, uint64(len(q.Input)))
		}
	}
	if e != 0 {
		return 0, e
	}
	appends := (n.wb == nil || n.wb.overtaken > 0) && q.appends(n, in)
	if q.stopped() {
		return 0, errStopped
	}
	if e = q.awaitLogSpace(len(q.Input)); e != 0 || !appends {
		return in.Offset, e
	}
	if q.onWBMount() && in.Offset != n.attr.Size { // the data is in the page cache already, at the wrong offset
		q.revoke(n, token.None)
		return 0, unix.EIO
	}
	return n.attr.Size, 0
}

// dropOverwritten invalidates the pages that a write(2) has made stale. The kernel drops them before it writes, but a
// reader may have brought them back. If further writes are likely to follow, it drops their pages too.
func (q *request) dropOverwritten(n *inode, written span, grows bool) {
	padded := grows && n.padded
	if !n.hasPages || written.to == written.from || n.pagesEnd != 0 && written.from >= n.pagesEnd-1 && !padded {
		return
	}
	q.detach()
	defer n.allowBypass()()
	n.padded = n.padded && !grows
	from, length := written.from, written.to-written.from
	switch {
	case n.paged: // a mapping may be using the other pages
	case grows:
		length, n.pagesEnd = 0, from+1
	case !n.readsPages() && n.attr.Size <= maxContent:
		from, length, n.pagesEnd = 0, 0, 1
	}
	if q.invalidatePages(n, from, length); n.mappers > 0 {
		q.drain(n)
	}
	if padded {
		q.awaitReaders(n)
	}
}

func (q *request) writeHeld(n *inode, in *fuse.IO, offset uint64, uid uint32) (span, unix.Errno) {
	r := &rpc.Request{Op: rpc.Write, File: n.handle, Offset: offset, Data: q.Input, UID: uid, Time: time.Now()}
	if in.How&fuse.WriteKillSUIDGID != 0 && (q.UID != 0 || !q.onWBMount()) {
		q.chmod(n, q.modeAfterWrite(n))
	}
	if in.How&fuse.WriteCache != 0 {
		r.Use = rpc.Acknowledged
	}
	count := uint64(len(r.Data))
	n.generation, n.xattrs = n.generation+1, nil // a write removes file capabilities
	ch, e := q.submit(r, r.Offset < safeFileSize)
	if e != 0 {
		return span{}, e
	}
	if ch.answered() {
		count = min(count, ch.count())
	} else {
		n.attr.Mtime, n.attr.Ctime = r.Time, r.Time
		// The kernel forgets the times and the block count when a write(2) in the main mount returns.
		n.predicted = in.How&fuse.WriteCache != 0 || q.onWBMount()
		if n.predicted || n.cachesData() {
			n.cachedChange = ch
		}
	}
	n.attr.Size = max(n.attr.Size, r.Offset+count)
	n.updateBlocks(r.Offset, q.Input[:count])
	q.updateContent(n, r.Offset, q.Input[:count])
	q.status.BytesWritten += count
	return span{r.Offset, r.Offset + count}, 0
}
