package client

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// usable is EIO for an open file whose locks were lost.
func (q *request) usable(handle uint64) unix.Errno {
	if o := q.opens[handle]; o != nil && o.broken {
		return unix.EIO
	}
	return 0
}

func (q *request) read(n *node) unix.Errno {
	in, pages := q.IO(), span{}
	if in.How&fuse.ReadOwner == 0 {
		pages = span{in.Offset, (in.Offset + uint64(in.Size) + pageSize - 1) &^ (pageSize - 1)}
	}
	e := q.usable(in.Handle)
	if n.twin != nil && !q.onSecond() { // readahead(2), into a cache that nobody uses
		e = unix.EIO
	}
	if e == 0 {
		e = q.holdForRead(n, pages)
	}
	if e != 0 {
		return e
	}
	n.paged, n.padded = n.paged || pages.to > 0, n.padded || pages.to > n.attr.Size
	if n.overlay.noteRead(pages); n.hidesBlocks() {
		q.invalidateAttr(n)
	}
	reply, truncations := &rpc.Reply{}, n.truncations
	byBlocks := in.Flags&unix.O_DIRECT == 0 && (pages.to == 0 || n.blocks[in.Offset&^(blockSize-1)] != nil)
	switch size := min(uint64(in.Size), n.attr.Size-min(in.Offset, n.attr.Size)); {
	case size == 0:
	case size <= blockSize && byBlocks:
		reply.Data, e = q.readBlocks(n, in.Offset, size)
	default:
		reply, e = q.fetch(n, in.Offset, size)
	}
	if e != 0 {
		return e
	}
	if pages.to > 0 && !q.onSecond() && (n.truncating || n.truncations != truncations) {
		return q.retrySoon() // the kernel still has the old size, and would pad the answer up to it
	}
	q.Data(reply.Data)
	q.pool.Put(reply.Frame)
	if pages.to > 0 {
		n.pagedAt, n.pagedFor = time.Now(), q.PID
	}
	return 0
}

// holdForRead holds a file for a read, and prepares the kernel for the pages that it has locked for it, if any.
func (q *request) holdForRead(n *node, pages span) unix.Errno {
	e := q.pin(n, token.Read, pages)
	if e == 0 {
		e = q.refresh(n)
	}
	if e == 0 {
		e = q.intact(n)
	}
	if e == 0 {
		e = q.fit(n)
	}
	if e != 0 || pages.to == 0 {
		return e
	}
	if q.noteReader(n); !q.onSecond() { // else the kernel would take the padding of a short answer for data
		e = q.showSize(n)
	}
	if e == 0 && n.mappers > 0 {
		e = q.beforeWritablePages(n, pages.to-pages.from)
	}
	if e == 0 && !q.onSecond() {
		e = q.awaitUnsealed(n, pages)
	}
	return e
}

// fetch reads from the server, which has all changes of this node by then.
func (q *request) fetch(n *node, offset, size uint64) (*rpc.Reply, unix.Errno) {
	reply, e := q.call(&rpc.Request{Op: rpc.Read, File: n.handle, Offset: offset, Length: size}, nil)
	if e == 0 {
		reply.Data = reply.Data[:min(size, uint64(len(reply.Data)))]
		q.status.BytesRead += uint64(len(reply.Data))
	}
	return reply, e
}

func (q *request) fallocate(n *node) unix.Errno {
	in, ch := q.RangeIn(), q.resumed()
	e := q.writeBack(n)
	if e == 0 && ch != nil {
		e = q.await(ch)
	}
	if e == 0 {
		e = q.hold(n, token.Write)
	}
	if e == 0 { // the kernel accepts no size during fallocate(2)
		e = cmp.Or(q.intact(n), q.awaitResize(n))
	}
	if e != 0 {
		return e
	}
	before, owned := n.attr.Size, n.ownership()
	if ch == nil {
		e = q.fallocateHeld(n, &in)
	}
	if e == 0 {
		e = q.publishOwnership(n, &owned)
	}
	if e == 0 && (ch != nil || n.attr.Size > before) {
		n.inCall, n.extending, n.lastCaller = true, true, q.PID
		n.shownSize = max(n.shownSize, n.attr.Size)
		e = q.publishSize(n)
	}
	q.refit(n)
	q.unpin()
	if n.twin != nil && !q.over() && in.Mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
		q.detach()
		q.invalidatePages(n, in.Offset, in.Length)
	}
	return e
}

func (q *request) fallocateHeld(n *node, in *fuse.RangeIn) unix.Errno {
	if e := cmp.Or(q.usable(in.Handle), q.room(0)); e != 0 {
		return e
	}
	q.dropCaches(n)
	if q.UID != 0 {
		q.chmod(n, q.disarmed(n))
	}
	_, e := q.change(&rpc.Request{Op: rpc.Fallocate, File: n.handle, Flags: in.Mode, Offset: in.Offset,
		Length: in.Length, UID: q.UID, Time: time.Now()}, false)
	return e
}

func (q *request) seek(n *node) unix.Errno {
	if n.twin != nil { // a hole may have been written to
		if e := q.writeBack(n); e != 0 {
			return e
		}
	} else if n.mappers > 0 && n.paged {
		q.detach()
		q.invalidatePages(n, 0, 0)
		q.drain(n)
	}
	if e := q.hold(n, token.Read); e != 0 {
		return e
	}
	in := q.RangeIn()
	reply, e := q.call(&rpc.Request{Op: rpc.Seek, File: n.handle, Offset: in.Offset, Flags: in.Mode}, nil)
	if e == 0 {
		q.Count(reply.Count)
	}
	return e
}

// fsync needs no token: what other nodes have written and not yet sent, they have not been asked to sync.
func (q *request) fsync(n *node, handle uint64, flags uint32) unix.Errno {
	_, e := q.call(&rpc.Request{Op: rpc.Fsync, File: n.handle, Flags: flags}, nil)
	if e == again || e == ended {
		return e
	}
	if e == unix.ESTALE { // it is gone, and there is nothing to sync
		e = 0
	}
	return cmp.Or(n.lateError(q.opens[handle]), e)
}
