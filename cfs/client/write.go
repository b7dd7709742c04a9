package client

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// write answers Write.
func (q *request) write(n *node) (e unix.Errno) {
	in := q.IO()
	var written span
	if in.How&fuse.WriteCache != 0 {
		written, e = q.writePages(n, &in)
	} else {
		written, e = q.writeCall(n, &in)
	}
	if e == 0 {
		q.Count(written.to - written.from)
	}
	return e
}

// writePages takes pages that the kernel writes back.
func (q *request) writePages(n *node, in *fuse.IO) (written span, e unix.Errno) {
	if ch := q.resumed(); ch != nil {
		written, e = q.awaitWrite(ch)
	} else if e = q.holdForPages(n, in); e == 0 {
		n.overlay.apply(in.Offset, q.Input)
		written, e = q.writeHeld(n, in, in.Offset, n.attr.UID)
	}
	if e != 0 && e != again && e != ended {
		n.fail(e)
	}
	if e == 0 {
		n.stored = n.mappers > 0
		q.invalidateAttr(n) // the mtime has changed
	}
	return written, e
}

func (q *request) holdForPages(n *node, in *fuse.IO) (e unix.Errno) {
	if n.lost > 0 {
		q.loseStores(n)
		return unix.EIO
	}
	if n.token == token.Write { // a revoke may be waiting for these very pages
		n.pins, q.pinned = n.pins+1, append(q.pinned, n)
	} else if e = q.usable(in.Handle); e == 0 {
		e = q.hold(n, token.Write)
	}
	if e != 0 {
		return e
	}
	if q.Resent { // the kernel may also send the write(2) again that has an overlay for them
		q.detach()
		if q.drain(n); q.over() {
			return ended
		}
	}
	return q.room(len(q.Input))
}

// restoreOverlay gives a write(2) that an earlier process has recorded its overlay back.
func (q *request) restoreOverlay() {
	if n := q.nodes[q.Node]; q.Op == fuse.Write && !q.onSecond() && q.IO().How&fuse.WriteCache == 0 && n != nil {
		n.overlay = &overlay{offset: q.resumes.request().Offset, data: slices.Clone(q.Input)}
		n.lastCaller = q.PID
	}
}

func (q *request) awaitWrite(ch *change) (span, unix.Errno) {
	e, from := q.await(ch), ch.request().Offset
	return span{from, from + ch.count()}, e
}

// writeCall takes the data of a write(2), or a part of it. The caller holds the inode lock.
func (q *request) writeCall(n *node, in *fuse.IO) (written span, e unix.Errno) {
	defer func() { n.overlay, n.sizeHidden = nil, false }()
	var owned *ownership
	grows := true
	if ch := q.resumed(); ch != nil {
		written, e = q.awaitWrite(ch)
		e = afterChange(e, q.hold(n, token.Write))
	} else {
		var offset uint64
		if offset, e = q.placeWrite(n, in); e != 0 {
			return span{}, e
		}
		grows, owned = offset+uint64(len(q.Input)) > n.attr.Size, new(n.ownership())
		if !q.onSecond() { // even without cached pages: a read can add some while the write waits for the server
			n.sizeHidden, n.shownSize = grows, n.attr.Size
			if n.mappers > 0 {
				n.overlay = &overlay{offset: offset, data: slices.Clone(q.Input)}
			}
		}
		written, e = q.writeHeld(n, in, offset, q.UID)
	}
	if e == 0 && !q.onSecond() { // in the second mount the kernel looks after its pages, its size and O_SYNC
		n.overlay.visible()
		q.dropOverwritten(n, written, grows)
		_, cutShort := q.deadlocked[q.PID] // by a failed page fault, which the kernel repeats
		n.inCall, n.lastCaller = cutShort || len(q.Input) >= maxSegments, q.PID
		n.overlay, n.sizeHidden, n.extending = nil, false, grows
	}
	if e == 0 && grows {
		e = q.publishSize(n)
	}
	if e == 0 {
		e = q.publishOwnership(n, owned)
	}
	if e != 0 || q.onSecond() {
		return written, e
	}
	if in.Flags&unix.O_DSYNC != 0 {
		e = afterChange(q.fsync(n, in.Handle, 0))
	}
	// The kernel will compute the new size from its own offset, which may be outdated.
	if n.endMoved = written.from != in.Offset; in.Offset > written.from {
		q.overshoot(n, written.from, in.Offset+written.to-written.from)
	} else if n.endMoved {
		q.detach()
		q.extendKernel(n, n.attr.Size)
	}
	if q.over() {
		return written, ended
	}
	if e == 0 && in.Offset <= written.from {
		n.lateSize = in.Offset + written.to - written.from
	}
	return written, e
}

// placeWrite holds a file for a write(2), with room in the log, and returns the offset to write at.
func (q *request) placeWrite(n *node, in *fuse.IO) (offset uint64, e unix.Errno) {
	if e = q.usable(in.Handle); e == 0 {
		e = q.holdData(n, token.Write)
	}
	if e == 0 && q.onSecond() { // the kernel caches what it writes through
		if n.paged = true; n.mappers > 0 {
			e = q.beforeWritablePages(n, uint64(len(q.Input)))
		}
	}
	if e != 0 {
		return 0, e
	}
	appends := (n.twin == nil || n.twin.overtaken > 0) && q.appends(n, in)
	if q.over() {
		return 0, ended
	}
	if e = q.room(len(q.Input)); e != 0 || !appends {
		return in.Offset, e
	}
	if q.onSecond() && in.Offset != n.attr.Size { // the data is in the page cache already, at the wrong offset
		q.revoke(n, token.None)
		return 0, unix.EIO
	}
	return n.attr.Size, 0
}

// dropOverwritten takes the pages from the kernel that a write(2) has outdated. The kernel drops them before it
// writes, but a reader may have brought them back.
func (q *request) dropOverwritten(n *node, written span, grows bool) {
	if !n.paged || written.to == written.from {
		return
	}
	q.detach()
	defer n.tolerate()()
	padded := grows && n.padded
	n.padded = n.padded && !grows
	if q.invalidatePages(n, written.from, written.to-written.from); n.mappers > 0 {
		q.drain(n)
	}
	if padded {
		q.awaitReaders(n)
	}
}

func (q *request) writeHeld(n *node, in *fuse.IO, offset uint64, uid uint32) (span, unix.Errno) {
	r := &rpc.Request{Op: rpc.Write, File: n.handle, Offset: offset, Data: q.Input, UID: uid, Time: time.Now()}
	if in.How&fuse.WriteKillSUIDGID != 0 && (q.UID != 0 || !q.onSecond()) {
		q.chmod(n, q.disarmed(n))
	}
	count := uint64(len(r.Data))
	n.edits, n.xattrs = n.edits+1, nil // its capabilities go
	ch, e := q.change(r, r.Offset < sureSize)
	if e != 0 {
		return span{}, e
	}
	if ch.answered() {
		count = min(count, ch.count())
	} else {
		n.attr.Mtime, n.attr.Ctime = r.Time, r.Time
	}
	n.attr.Size = max(n.attr.Size, r.Offset+count)
	n.patch(r.Offset, q.Input[:count])
	q.status.BytesWritten += count
	return span{r.Offset, r.Offset + count}, 0
}
