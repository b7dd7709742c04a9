package client

import (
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
	// The remainder of the server's last reply, which the kernel consumes one page at a time.
	buffered    []rpc.Entry
	bufferedAt  uint64
	bufferedEOF bool
	batch       uint64 // number of names last requested
	generation  uint64 // counts the changes that invalidate buffered
}

// dropBuffered discards the buffered entries after a name has changed.
func (l *listing) dropBuffered() {
	l.buffered, l.bufferedEOF, l.generation = nil, false, l.generation+1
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
	entries, end = reply.Entries, reply.Count == 1 || len(reply.Entries) == 0
	if l := &d.dir.listing; offset == l.reached && end {
		l.complete = true
	} else if offset == l.reached {
		l.reached = entries[len(entries)-1].Next
	}
	return entries, end, 0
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
	l, at := &d.dir.listing, q.IO().Offset
	entries, end, generation := l.buffered, l.bufferedEOF, l.generation
	if at != l.bufferedAt || len(entries) == 0 && !end {
		switch at {
		case 0:
			l.batch = listBatch
		case l.bufferedAt:
			l.batch = min(2*l.batch, listBatch)
		default:
			l.batch = seekBatch
		}
		var e unix.Errno
		if entries, end, e = q.list(d, at, l.batch); e != 0 {
			return e
		}
	}
	page := q.Listing()
	for ; len(entries) > 0; entries = entries[1:] {
		e := &entries[0]
		if !page.Add(&fuse.Dirent{Name: e.Name, Node: e.Attr.Ino, Off: e.Next, Type: e.Attr.Mode & unix.S_IFMT}, nil) {
			break
		}
		at = e.Next
	}
	if generation == l.generation {
		l.buffered, l.bufferedAt, l.bufferedEOF = nil, at, end
		if len(entries) > 0 {
			l.buffered = entries
		}
	}
	l.listed, d.hasPages = true, true
	page.Send()
	return 0
}
