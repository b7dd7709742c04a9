package client

import (
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
)

// listBatch is the number of names requested at once. After seekdir(3), which is often followed by a single
// readdir(3), the number starts at seekBatch and doubles.
const listBatch, seekBatch = 512, 16

// listing tracks how much of a directory has been read.
type listing struct {
	listed   bool   // the kernel has read and cached the listing
	reached  uint64 // all names before this offset are in directory.names
	complete bool   // directory.names has all names
	// The server's last reply from the offset bufferedAt on, which the kernel consumes one page at a time. The page
	// that it has read last stays, because rm(1) reads the first page twice.
	buffered    []rpc.Entry
	bufferedAt  uint64
	bufferedEOF bool
	readTo      uint64 // the offset after the last entry that the kernel has received
	batch       uint64 // number of names last requested
	generation  uint64 // counts the changes that invalidate buffered
}

// dropBuffered discards the buffered entries after a name has changed.
func (l *listing) dropBuffered() {
	l.buffered, l.bufferedEOF, l.generation = nil, false, l.generation+1
}

// skipTo discards the buffered entries before an offset, if it is among them.
func (l *listing) skipTo(offset uint64) {
	if i := slices.IndexFunc(l.buffered, func(e rpc.Entry) bool { return e.Next == offset }); i >= 0 {
		if l.buffered, l.bufferedAt = l.buffered[i+1:], offset; len(l.buffered) == 0 {
			l.buffered = nil
		}
	}
}

// invalidateListing invalidates the kernel's listing of d after another node has changed a name.
func (c *Client) invalidateListing(d *inode) {
	d.dir.dropBuffered()
	if d.dir.listed {
		d.dir.listed = false
		c.markStale(d, ".", 0)
	}
}

// forgetListing resets the listing of d when any of its names may have changed.
func (c *Client) forgetListing(d *inode) {
	c.invalidateListing(d)
	d.dir.reached, d.dir.complete, d.dir.misses = 0, false, 0
}

// worthListing reports whether single lookups have already cost as much as listing the whole directory would.
func (n *inode) worthListing() bool {
	const bytesPerCall, most = 1024, 4 << 20
	return n.attr.Size <= most && n.dir.misses > 4+int(n.attr.Size/bytesPerCall)
}

// list fetches up to count entries of a held directory, starting at offset.
func (q *request) list(d *inode, offset, count uint64) (entries []rpc.Entry, end bool, e unix.Errno) {
	reply, e := q.fetchNames(d, &rpc.Request{Op: rpc.List, File: d.handle, Offset: offset, Length: count})
	if e != 0 {
		return nil, false, e
	}
	return reply.Entries, q.noteListed(d, offset, reply), 0
}

// noteListed records the answer to a List from offset, and reports whether it is the end of the directory.
func (c *Client) noteListed(d *inode, offset uint64, reply *rpc.Reply) (end bool) {
	end = reply.Count == 1 || len(reply.Entries) == 0
	if l := &d.dir.listing; offset == l.reached && end {
		l.complete = true
	} else if offset == l.reached {
		l.reached = reply.Entries[len(reply.Entries)-1].Next
	}
	c.recordOrder(d, offset, reply.Entries)
	return end
}

func (q *request) listAll(d *inode) (e unix.Errno) {
	for !d.dir.complete && e == 0 {
		_, _, e = q.list(d, d.dir.reached, listBatch)
	}
	return e
}

func (q *request) readdir(d *inode) unix.Errno {
	if e := q.holdDir(d, token.Read); e != 0 {
		return e
	}
	if e := q.awaitPrefetchedListing(d); e != 0 {
		return e
	}
	l, at := &d.dir.listing, q.IO().Offset
	d.dir.lister = q.PID
	if at != l.bufferedAt {
		l.skipTo(at)
	}
	entries, end, generation := l.buffered, l.bufferedEOF, l.generation
	if at != l.bufferedAt || len(entries) == 0 && !end {
		switch at {
		case 0:
			l.batch = listBatch
			q.noteMiss(d, wantNames)
		case l.readTo:
			l.batch = min(max(seekBatch, 2*l.batch), listBatch)
		default:
			l.batch = seekBatch
		}
		var e unix.Errno
		if entries, end, e = q.list(d, at, l.batch); e != 0 {
			return e
		}
	}
	if generation == l.generation {
		l.buffered, l.bufferedAt, l.bufferedEOF = entries, at, end
	}
	page := q.Listing()
	for i := range entries {
		e := &entries[i]
		if !page.Add(&fuse.Dirent{Name: e.Name, Node: e.Attr.Ino, Off: e.Next, Type: e.Attr.Mode & unix.S_IFMT}, nil) {
			break
		}
		l.readTo = e.Next
	}
	l.listed, d.hasPages = true, true
	page.Send()
	return 0
}
