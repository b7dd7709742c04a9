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
		e = q.pin(n, token.Read, pages)
	}
	if e == 0 {
		e = q.refresh(n)
	}
	if e == 0 {
		e = q.fit(n)
	}
	if e != 0 {
		return e
	}
	n.paged = n.paged || pages.to > 0
	reply := &rpc.Reply{}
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
	q.Data(reply.Data)
	q.pool.Put(reply.Frame)
	if pages.to > 0 {
		n.pagedAt = time.Now()
	}
	return 0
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

func (q *request) write(n *node) unix.Errno {
	in := q.IO()
	mapped := in.How&fuse.WriteCache != 0
	ch, written, e := q.resumed(), span{}, unix.Errno(0)
	if ch != nil {
		e, written.from = q.await(ch), ch.request().Offset
		written.to = written.from + ch.count()
	} else if e = q.mayWrite(n, &in, mapped); e == 0 {
		written, e = q.writeHeld(n, &in, mapped)
	}
	if e != 0 {
		if mapped && e != again && e != ended {
			n.fail(e)
		}
		return e
	}
	q.unpin()
	direct := !mapped && !q.onSecond() // else the kernel looks after its pages, and after O_SYNC
	if direct && n.paged && written.to > written.from {
		// The kernel drops these pages before it writes, but a reader may have brought them back.
		q.detach()
		q.invalidatePages(n, written.from, written.to-written.from)
	}
	if direct && in.Flags&unix.O_DSYNC != 0 {
		q.began = q.session // it is not written twice
		if e := q.fsync(n, in.Handle, 0); e == again {
			return unix.EIO
		} else if e != 0 {
			return e
		}
	}
	q.Count(written.to - written.from)
	return 0
}

// mayWrite holds a file for a write.
func (q *request) mayWrite(n *node, in *fuse.IO, mapped bool) (e unix.Errno) {
	switch {
	case mapped && n.lost > 0:
		return unix.EIO
	case mapped && n.token == token.Write: // a revoke may be waiting for this very page
		n.pins, q.pinned = n.pins+1, append(q.pinned, n)
	default:
		if e = q.usable(in.Handle); e == 0 {
			e = q.hold(n, token.Write)
		}
	}
	if e != 0 {
		return e
	}
	return q.room(len(q.Input))
}

func (q *request) writeHeld(n *node, in *fuse.IO, mapped bool) (span, unix.Errno) {
	r := &rpc.Request{Op: rpc.Write, File: n.handle, Offset: in.Offset, Data: q.Input, UID: q.UID, Time: time.Now()}
	if mapped {
		r.UID = n.attr.UID
	} else if in.Flags&unix.O_APPEND != 0 && !q.onSecond() {
		r.Offset = n.attr.Size // the kernel's may be old
	}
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

func (q *request) fallocate(n *node) unix.Errno {
	in, ch := q.RangeIn(), q.resumed()
	e := q.writeBack(n)
	if e == 0 && ch != nil {
		e = q.await(ch)
	}
	if e == 0 {
		e = q.hold(n, token.Write)
	}
	if e != 0 {
		return e
	}
	if ch == nil {
		e = q.fallocateHeld(n, &in)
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
